package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"
	"uuid"
)

// A node that takes longer counts as failed, and the request goes to the next one.
const sendTimeout = 2 * time.Second

var (
	// ErrConflict means that the key has changed since it was read.
	ErrConflict = errors.New("the key has changed")
	// ErrMaybeWritten means that a failed write may have been done, or may still be done.
	ErrMaybeWritten = errors.New("the write may have been done")
)

// httpClient follows no redirect. Otherwise it would send the token on, even from https to http.
var httpClient = &http.Client{
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// Client calls a Starling cluster. It is safe for concurrent use.
// Calls retry until their context ends, so give the context a deadline.
type Client struct {
	Nodes []string // base URLs, such as http://localhost:7070
	Token string   // empty if the cluster needs none

	preferred atomic.Int32 // the index of the last node that served a request
}

// Entry is the state of a key at the time of a read.
type Entry struct {
	// Values is empty for a missing key. It has several values if the key has siblings.
	Values [][]byte

	condition http.Header // lets a write succeed only while the key is in this state
}

// Update replaces all values of a key with the JSON that change returns.
// It calls change again if another writer was faster.
func (c *Client) Update(ctx context.Context, bucket, key string, change func([][]byte) ([]byte, error)) error {
	for {
		entry, err := c.Get(ctx, bucket, key)
		if err != nil {
			return err
		}
		value, err := change(entry.Values)
		if err != nil {
			return err
		}
		if err := c.replace(ctx, bucket, key, entry, value); !errors.Is(err, ErrConflict) {
			return err
		}
		pause(ctx, 0)
	}
}

// replace makes one attempt at a compare-and-set.
func (c *Client) replace(ctx context.Context, bucket, key string, old Entry, value []byte) error {
	header := old.condition.Clone()
	header.Set("Content-Type", "application/json")
	// Each attempt has a new key. All resends in c.do have the same one.
	header.Set("Idempotency-Key", uuid.New().String())

	res, inDoubt, err := c.do(ctx, request{http.MethodPut, keyPath(bucket, key), header, value})
	if err == nil {
		switch {
		case res.status == http.StatusNoContent:
			return nil
		// Only an exact bucket knows for sure that an earlier send was not applied.
		case res.status == http.StatusPreconditionFailed && (!inDoubt || c.isExact(ctx, bucket)):
			return ErrConflict
		}
		err = res.problem()
	}
	if inDoubt {
		return fmt.Errorf("%w: %v", ErrMaybeWritten, err)
	}
	return err
}

// isExact reports whether a bucket is known to be exact.
func (c *Client) isExact(ctx context.Context, bucket string) bool {
	res, _, err := c.do(ctx, request{http.MethodGet, "/v1/buckets/" + url.PathEscape(bucket), http.Header{}, nil})
	var properties struct{ Exact bool }
	return err == nil && json.Unmarshal(res.body, &properties) == nil && properties.Exact
}

// Get reads a key with all its siblings.
func (c *Client) Get(ctx context.Context, bucket, key string) (Entry, error) {
	res, _, err := c.do(ctx, request{http.MethodGet, keyPath(bucket, key), http.Header{}, nil})
	if err != nil {
		return Entry{}, err
	}
	unchanged := http.Header{"If-Match": {res.header.Get("ETag")}}
	switch {
	case res.status == http.StatusOK:
		return Entry{[][]byte{res.body}, unchanged}, nil
	case res.status == http.StatusMultipleChoices:
		values, err := siblingValues(res.body)
		return Entry{values, unchanged}, err
	case res.header.Get("Starling-Error") == "not-found": // a wrong URL is a 404 too
		return Entry{nil, http.Header{"If-None-Match": {"*"}}}, nil
	}
	return Entry{}, res.problem()
}

// siblingValues parses the body of a 300. A value wins against a concurrent deletion.
func siblingValues(body []byte) ([][]byte, error) {
	var parsed struct {
		Siblings []struct {
			Deleted bool
			Value   []byte // encoding/json decodes the base64
		}
	}
	if err := json.Unmarshal(body, &parsed); err != nil {
		return nil, fmt.Errorf("parsing siblings: %w", err)
	}
	var values [][]byte
	for _, sibling := range parsed.Siblings {
		if !sibling.Deleted {
			values = append(values, sibling.Value)
		}
	}
	return values, nil
}

// keyPath uses /v1/kv64, so that no proxy can shorten a key such as "a/../b".
func keyPath(bucket, key string) string {
	return "/v1/kv64/" + url.PathEscape(bucket) + "/" + base64.RawURLEncoding.EncodeToString([]byte(key))
}

type request struct {
	method, path string
	header       http.Header
	body         []byte
}

type response struct {
	status int
	header http.Header
	body   []byte
}

func (r response) problem() error {
	return fmt.Errorf("status %d: %s", r.status, r.body)
}

// maybeApplied is true unless the error rules that out. The error of a proxy does not.
func (r response) maybeApplied() bool {
	problem := struct {
		MaybeApplied bool `json:"maybe_applied"`
	}{true}
	return json.Unmarshal(r.body, &problem) != nil || problem.MaybeApplied
}

// do sends the same request to one node after the other, until it gets a final response.
// inDoubt reports whether a send that failed may have taken effect.
func (c *Client) do(ctx context.Context, req request) (res response, inDoubt bool, err error) {
	if len(c.Nodes) == 0 {
		return response{}, false, errors.New("the client has no nodes")
	}
	first := int(c.preferred.Load())
	err = errors.New("nothing was sent")
	for ctx.Err() == nil {
		waitSeconds := 0
		for i := 0; i < len(c.Nodes) && ctx.Err() == nil; i++ {
			node := (first + i) % len(c.Nodes)
			if res, err = c.send(ctx, c.Nodes[node], req); err != nil {
				inDoubt = true
				continue
			}
			if res.status < 500 && res.status != http.StatusTooManyRequests {
				c.preferred.Store(int32(node))
				return res, inDoubt, nil
			}
			inDoubt, err = inDoubt || res.maybeApplied(), res.problem()
			seconds, _ := strconv.Atoi(res.header.Get("Retry-After"))
			waitSeconds = max(waitSeconds, seconds)
		}
		pause(ctx, time.Duration(waitSeconds)*time.Second)
	}
	return response{}, inDoubt, fmt.Errorf("%w: %v", ctx.Err(), err)
}

func (c *Client) send(ctx context.Context, node string, req request) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	out, err := http.NewRequestWithContext(ctx, req.method, node+req.path, bytes.NewReader(req.body))
	if err != nil {
		return response{}, err
	}
	// Otherwise net/http resends a request with an Idempotency-Key by itself, and hides the lost response.
	out.GetBody = nil
	out.Header = req.header.Clone()
	if c.Token != "" {
		out.Header.Set("Authorization", "Bearer "+c.Token)
	}
	res, err := httpClient.Do(out)
	if err != nil {
		return response{}, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return response{res.StatusCode, res.Header, body}, err
}

// pause adds a random time to least, so that competing writers don't retry in step.
func pause(ctx context.Context, least time.Duration) {
	select {
	case <-time.After(least + rand.N(100*time.Millisecond)):
	case <-ctx.Done():
	}
}
