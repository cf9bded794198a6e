-- The load of bench-peers.md, for wrk. Environment: STORE, MIX, PORTS and PEERS; for Starling also BUCKET (bench), for
-- Garage its key and node ids.
local ffi, bit, env = require("ffi"), require("bit"), os.getenv
local store, mix, keys, threads = env("STORE"), env("MIX"), 10000, 0
local ports, gets, puts, ids, pool = {}, {}, {}, {}, ""
for port in env("PORTS"):gmatch("%d+") do ports[#ports + 1] = port end
function setup(thread)
    thread.addr = wrk.lookup("127.0.0.1", ports[threads % #ports + 1])[1]
    thread:set("number", threads)
    threads = threads + 1
end

ffi.cdef([[typedef struct { long seconds, micros; } timeval; int gettimeofday(timeval *, void *);
    int EVP_EncodeBlock(char *, const char *, int); const void *EVP_sha256(void);
    char *SHA256(const char *, size_t, char *);
    char *HMAC(const void *, const char *, int, const char *, size_t, char *, unsigned *);]])
local C, out, clock = ffi.C, ffi.new("char[100000]"), ffi.new("timeval")
local function base64(bytes) return ffi.string(out, C.EVP_EncodeBlock(out, bytes, #bytes)) end
local function sha256(text) return ffi.string(C.SHA256(text, #text, out), 32) end
local function hmac(key, text) return ffi.string(C.HMAC(C.EVP_sha256(), key, #key, text, #text, out, nil), 32) end
local function hex(bytes) return (bytes:gsub(".", function(b) return ("%02x"):format(b:byte()) end)) end

-- A URL of K2V, signed for a day. Neither the value nor the causality token is part of what is signed.
local urls = store == "garage" and io.open(env("PEERS") .. "/urls", mix == "load" and "w" or "r")
local function sign(method, path)
    if mix ~= "load" then return urls:read() end
    local now = os.date("!%Y%m%dT%H%M%SZ")
    local scope, key = now:sub(1, 8) .. "/garage/k2v/aws4_request", "AWS4" .. env("GARAGE_SECRET")
    for part in scope:gmatch("[^/]+") do key = hmac(key, part) end
    local query = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=" .. env("GARAGE_KEY") .. "%2F" ..
        scope:gsub("/", "%%2F") .. "&X-Amz-Date=" .. now ..
        "&X-Amz-Expires=86400&X-Amz-SignedHeaders=host&sort_key=v"
    local request = table.concat({method, path, query, "host:127.0.0.1\n\nhost\nUNSIGNED-PAYLOAD"}, "\n")
    local text = table.concat({"AWS4-HMAC-SHA256", now, scope, hex(sha256(request))}, "\n")
    local url = path .. "?" .. query .. "&X-Amz-Signature=" .. hex(hmac(key, text))
    urls:write(url, "\n")
    return url
end

-- A causality token that covers all writes so far: a checksum, then each node's id and a time, in 64-bit words.
-- Garage's times are milliseconds that also count writes, so a time in microseconds is always ahead.
for id in (env("GARAGE_IDS") or ""):gmatch("%x+") do
    ids[#ids + 1] = bit.bswap(loadstring("return 0x" .. id .. "ULL")())
end
local function token()
    C.gettimeofday(clock, nil)
    local now, a, b, c = bit.bswap(1000000ULL * clock.seconds + clock.micros), unpack(ids)
    local words = ffi.new("uint64_t[7]", bit.bxor(a, b, c, now), a, now, b, now, c, now)
    return (base64(ffi.string(words, 56)):gsub("[+/=]", {["+"] = "-", ["/"] = "_", ["="] = ""}))
end

function init()
    math.randomseed(os.time() + number)
    pool = io.open(env("PEERS") .. "/pool", "rb"):read("*a")
    for key = 1, keys do
        local name = ("k%05d"):format(key)
        gets[key] = store == "starling" and "/v1/kv/" .. (env("BUCKET") or "bench") .. "/" .. name
        puts[key] = gets[key] or sign("PUT", "/bench/" .. name)
        gets[key] = gets[key] or sign("GET", "/bench/" .. name)
    end
end

local function http(method, path, headers, body)
    local length = "Content-Length: " .. #body .. "\r\n\r\n"
    return method .. " " .. path .. " HTTP/1.1\r\nHost: 127.0.0.1\r\n" .. headers .. length .. body
end
local function get(key)
    return http("GET", gets[key], "Accept: */*\r\n", "")
end
local function put(key)
    local at = math.random(0, #pool - 1024)
    local seen = store == "garage" and "X-Garage-Causality-Token: " .. token() .. "\r\n" or ""
    return http("PUT", puts[key], seen, pool:sub(at + 1, at + 1024))
end

local sent, answered = 0, 0
function request()
    sent = sent + 1
    if mix == "load" then return put(sent % keys + 1) end
    local key = math.random(1, keys)
    if mix == "put" or mix == "half" and math.random() < 0.5 then return put(key) end
    return get(key)
end
if mix == "load" then  -- each key once, and as many more as may be under way
    function response(status, _, body)
        answered = answered + 1
        if status > 299 then error(status .. body) end
        if answered == keys + 64 then os.exit() end
    end
end
