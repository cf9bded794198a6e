package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// fixture is an unused key in the cluster that `scripts/test.sh go` has started.
type fixture struct {
	*testing.T
	ctx         context.Context
	direct      *Client
	bucket, key string
}

func newFixture(t *testing.T, bucket string) fixture {
	node := os.Getenv("TEST_NODE")
	if node == "" {
		t.Fatal("TEST_NODE is not set: run ./scripts/test.sh go")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	key := fmt.Sprint(t.Name(), "/../?", time.Now().UnixNano())
	return fixture{t, ctx, &Client{Nodes: []string{node}}, bucket, key}
}

func inOrdinaryAndExactBucket(t *testing.T, test func(fixture)) {
	t.Run("ordinary", func(t *testing.T) { test(newFixture(t, "go-ordinary")) })
	t.Run("exact", func(t *testing.T) {
		f := newFixture(t, "go-exact")
		header := http.Header{"Content-Type": {"application/json"}}
		f.prepare(request{http.MethodPatch, "/v1/buckets/go-exact", header, []byte(`{"exact": true}`)})
		test(f)
	})
}

func (f fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f fixture) prepare(req request) {
	f.Helper()
	res, _, err := f.direct.do(f.ctx, req)
	f.must(err)
	if res.status >= 300 {
		f.Fatal(res.problem())
	}
}

func (f fixture) expect(want string) {
	f.Helper()
	entry, err := f.direct.Get(f.ctx, f.bucket, f.key)
	f.must(err)
	if len(entry.Values) != 1 || string(entry.Values[0]) != want {
		f.Fatalf("the key has %q, want only %q", entry.Values, want)
	}
}

func (f fixture) serve(handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	f.Cleanup(server.Close)
	return server.URL
}

// lossyProxy forwards all requests. After a PUT it calls onLoss, and closes the connection without a response.
func (f fixture) lossyProxy(onLoss func()) string {
	target, err := url.Parse(f.direct.Nodes[0])
	f.must(err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	return f.serve(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			proxy.ServeHTTP(httptest.NewRecorder(), r)
			onLoss()
			panic(http.ErrAbortHandler)
		}
		proxy.ServeHTTP(w, r)
	})
}

// tally appends a digit, so the value shows how many updates were applied.
func tally(values [][]byte) ([]byte, error) {
	return append(bytes.Join(values, nil), '1'), nil
}

func TestARedirectDoesNotGetTheToken(t *testing.T) {
	f := newFixture(t, "go-ordinary")
	elsewhere := f.serve(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the redirect was followed, with %q", r.Header.Get("Authorization"))
	})
	node := f.serve(http.RedirectHandler(elsewhere, http.StatusTemporaryRedirect).ServeHTTP)
	client := &Client{Nodes: []string{node}, Token: "secret"}
	if _, err := client.Get(f.ctx, f.bucket, f.key); err == nil {
		t.Fatal("a redirect passed for a value")
	}
}

func TestAWriteWhoseResponseIsLostIsAppliedOnce(t *testing.T) {
	inOrdinaryAndExactBucket(t, func(f fixture) {
		var lost atomic.Bool
		client := &Client{Nodes: []string{f.lossyProxy(func() { lost.Store(true) }), f.direct.Nodes[0]}}
		f.must(client.Update(f.ctx, f.bucket, f.key, tally))
		f.expect("1")
		if !lost.Load() {
			f.Fatal("the proxy lost no response")
		}
	})
}

func TestAConflictStartsANewAttempt(t *testing.T) {
	inOrdinaryAndExactBucket(t, func(f fixture) {
		rivals := 2 // one creates the key, and one changes it
		f.must(f.direct.Update(f.ctx, f.bucket, f.key, func(values [][]byte) ([]byte, error) {
			if rivals > 0 {
				rivals--
				f.must(f.direct.Update(f.ctx, f.bucket, f.key, tally))
			}
			return tally(values)
		}))
		f.expect("111")
	})
}

func TestAnUnknownOutcomeIsReported(t *testing.T) {
	f := newFixture(t, "guests")
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	client := &Client{Nodes: []string{f.lossyProxy(cancel)}}
	if err := client.Update(ctx, f.bucket, f.key, tally); !errors.Is(err, ErrMaybeWritten) {
		t.Fatalf("got %v, want ErrMaybeWritten", err)
	}
	f.expect("1")
}

func TestAConflictAfterALostResponseStartsANewAttemptOnlyInAnExactBucket(t *testing.T) {
	for exact, want := range map[bool]error{false: ErrMaybeWritten, true: nil} {
		var puts atomic.Int32
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet { // serves as the value and as the properties
				fmt.Fprintf(w, `{"exact": %t}`, exact)
				return
			}
			switch puts.Add(1) {
			case 1:
				panic(http.ErrAbortHandler)
			case 2:
				w.WriteHeader(http.StatusPreconditionFailed)
			default:
				w.WriteHeader(http.StatusNoContent)
			}
		}))
		defer node.Close()
		client := &Client{Nodes: []string{node.URL}}
		if err := client.Update(t.Context(), "b", "k", tally); !errors.Is(err, want) {
			t.Errorf("exact is %t: got %v, want %v", exact, err, want)
		}
	}
}

func TestFailingNodesAreSkipped(t *testing.T) {
	f := newFixture(t, "guests")
	client := &Client{Nodes: []string{
		f.serve(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }),
		f.serve(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }),
		f.serve(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }),
		f.direct.Nodes[0],
	}}
	f.must(client.Update(f.ctx, f.bucket, f.key, tally))
	f.expect("1")
}

func TestARetryWaitsForRetryAfter(t *testing.T) {
	f := newFixture(t, "guests")
	var refused atomic.Bool
	client := &Client{Nodes: []string{f.serve(func(w http.ResponseWriter, _ *http.Request) {
		if !refused.Swap(true) {
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	})}}
	start := time.Now()
	_, err := client.Get(f.ctx, f.bucket, f.key)
	f.must(err)
	if waited := time.Since(start); waited < time.Second {
		t.Fatalf("retried after %v", waited)
	}
}

func TestAWrongURLIsAFinalError(t *testing.T) {
	f := newFixture(t, "guests")
	client := &Client{Nodes: []string{f.direct.Nodes[0] + "/wrong"}}
	if _, err := client.Get(f.ctx, f.bucket, f.key); err == nil || f.ctx.Err() != nil {
		t.Fatalf("got %v, want an error before the deadline", err)
	}
}

func TestSiblingsAreMerged(t *testing.T) {
	f := newFixture(t, "guests")
	path, beside := keyPath(f.bucket, f.key), http.Header{"Starling-Context": {"none"}}
	f.prepare(request{http.MethodPut, path, beside, []byte(`["ada"]`)})
	f.prepare(request{http.MethodPut, path, beside, []byte(`["alan"]`)})
	f.prepare(request{http.MethodDelete, path, beside, nil})
	_, err := invite(f.ctx, f.direct, f.key, "grace")
	f.must(err)
	f.expect(`["ada","alan","grace"]`)
}

func TestTheManualQuotesTheProgram(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	excerpts := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read("../../docs/client-authors.md"), -1)
	if len(excerpts) == 0 {
		t.Fatal("docs/client-authors.md has no Go code")
	}
	for _, excerpt := range excerpts {
		if !strings.Contains(read("client.go"), excerpt[1]) {
			t.Errorf("client.go lacks this excerpt of docs/client-authors.md:\n%s", excerpt[1])
		}
	}
}
