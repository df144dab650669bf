// The load generator of `make bench`. It sends prepared requests through client-go's HTTP/2 transport.
//
// It reads one JSON job at a time from standard input, and prints one line for each: the error, or "ok" with
// the job's seconds and the median and 99th percentile of its requests' latencies.
// benchmarks/comparison/client.py describes the fields. Responses are read but not decoded, because only
// the server is measured.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/rest"
)

type request struct {
	Method, Path string
	Headers      map[string]string
	Body, Until  []byte
	Times        int
}

type job struct {
	Requests, Watches []request
	Clients           int
	Reconnect         bool
}

type client struct {
	*http.Client
	host string
}

func (c client) open(ctx context.Context, r request) (io.ReadCloser, error) {
	sent, err := http.NewRequestWithContext(ctx, r.Method, c.host+r.Path, bytes.NewReader(r.Body))
	if err != nil {
		return nil, err
	}
	for name, value := range r.Headers {
		sent.Header.Set(name, value)
	}
	response, err := c.Do(sent)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		defer response.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(response.Body, 500))
		return nil, fmt.Errorf("%s %s: %s: %s", r.Method, r.Path, response.Status, text)
	}
	return response.Body, nil
}

var (
	// In protobuf, an object's UID is followed by the length and the digits of its resourceVersion.
	objectVersion = regexp.MustCompile(`\x2a\x24[0-9a-f-]{36}\x32([\x01-\x14])([0-9]+)`)
	queryVersion  = regexp.MustCompile(`resourceVersion=[0-9]+`)
)

// read consumes a response to its end, or until the request's marker has appeared often enough.
// Like an informer, it resumes a protobuf watch that the server ends because the watch fell behind.
func (c client) read(ctx context.Context, body io.ReadCloser, r request) error {
	defer body.Close()
	if len(r.Until) == 0 {
		_, err := io.Copy(io.Discard, body)
		return err
	}
	const tail = 1 << 14
	buffer := make([]byte, tail+1<<18)
	for seen, end := 0, 0; seen < r.Times; {
		if len(buffer)-end < 1<<16 {
			end = copy(buffer, buffer[end-tail:end])
		}
		size, err := body.Read(buffer[end:])
		seen += bytes.Count(buffer[max(0, end-len(r.Until)+1):end+size], r.Until)
		end += size
		if err == nil || seen >= r.Times {
			continue
		}
		versions := objectVersion.FindAllSubmatch(buffer[:end], -1)
		if err != io.EOF || len(versions) == 0 {
			return fmt.Errorf("%s ended after %d of %d events: %w", r.Path, seen, r.Times, err)
		}
		last := versions[len(versions)-1]
		r.Path = queryVersion.ReplaceAllString(r.Path, "resourceVersion="+string(last[2][:last[1][0]]))
		r.Times -= seen
		if body, err = c.open(ctx, r); err != nil {
			return err
		}
		return c.read(ctx, body, r)
	}
	return nil
}

func (c client) run(j job) (string, error) {
	limited, release := context.WithTimeout(context.Background(), 15*time.Minute)
	defer release()
	ctx, fail := context.WithCancelCause(limited)
	defer fail(nil)
	var group sync.WaitGroup
	for _, watch := range j.Watches {
		body, err := c.open(ctx, watch)
		if err != nil {
			return "", err
		}
		group.Go(func() {
			if err := c.read(ctx, body, watch); err != nil {
				fail(err)
			}
		})
	}
	var next atomic.Int64
	began, latencies := time.Now(), make([]float64, max(1, len(j.Requests)))
	for range j.Clients {
		group.Go(func() {
			for index := next.Add(1) - 1; index < int64(len(j.Requests)); index = next.Add(1) - 1 {
				if j.Reconnect {
					utilnet.CloseIdleConnectionsFor(c.Transport)
					j.Requests[index].Headers["Connection"] = "close"
				}
				sent := time.Now()
				body, err := c.open(ctx, j.Requests[index])
				if err == nil {
					err = c.read(ctx, body, j.Requests[index])
				}
				if err != nil {
					fail(err)
					return
				}
				latencies[index] = time.Since(sent).Seconds()
			}
		})
	}
	group.Wait()
	seconds := time.Since(began).Seconds()
	slices.Sort(latencies)
	return fmt.Sprintln("ok", seconds, latencies[len(latencies)/2], latencies[len(latencies)*99/100]), context.Cause(ctx)
}

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: client-go-load URL CA_FILE CERTIFICATE_FILE KEY_FILE")
	}
	transport, err := rest.HTTPClientFor(&rest.Config{
		Host:               os.Args[1],
		UserAgent:          "bench",
		DisableCompression: true, // A request sets Accept-Encoding itself.
		CAFile:             os.Args[2],
		CertFile:           os.Args[3],
		KeyFile:            os.Args[4],
	})
	if err != nil {
		log.Fatal(err)
	}
	for jobs := json.NewDecoder(os.Stdin); jobs.More(); {
		var j job
		if err := jobs.Decode(&j); err != nil {
			log.Fatal(err)
		}
		if result, err := (client{transport, os.Args[1]}).run(j); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Print(result)
		}
	}
}
