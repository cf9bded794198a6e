// The stores fit the types of their frameworks. This file is only compiled.

import fastifySession from "@fastify/session";
import expressSession from "express-session";
import fastify from "fastify";
import Keyv5, { type KeyvStoreAdapter } from "keyv";
import Keyv6 from "keyv6";
import { Client } from "starling";
import { SessionStore } from "starling/express-session";
import { KeyvStore } from "starling/keyv";

const store = new SessionStore(new Client("http://localhost:7070"), { ttl: "2h" });
expressSession({ store, secret: "" });
fastify().register(fastifySession, { store, secret: "" });

const cache = new KeyvStore(["http://localhost:7070"], { bucket: "cache" });
new Keyv5(cache satisfies KeyvStoreAdapter);
new Keyv6(cache);
