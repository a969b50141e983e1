// A load generator: many clients each send one request at a time. It prints the results as JSON.
//
// The same program drives huton (RESP, the protocol of redis) and etcd (its own client), so that neither is measured
// with a faster client. Every reply is checked, and anything but a success counts as an error.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A client makes one request at a time.
type client interface {
	put(key, value string) error
	get(key string) (string, error)
}

// The number of keys that "put-128" writes per request: the most that etcd allows in one transaction.
const many = 128

// A bundler writes many keys atomically in one request.
type bundler interface {
	putMany(keys []string, value string) error
}

// A piper sends many writes at once, with or without MULTI and EXEC, and then waits for all replies.
type piper interface {
	pipe(keys []string, value string, transaction bool) error
}

// The client constructor for each kind of cluster. A timeout of 0 disables the request timeout.
var kinds = map[string]func(endpoint string, timeout time.Duration) (client, error){"resp": newRespClient}

// ---------------------------------------------------------------- RESP

type respClient struct {
	endpoint   string
	timeout    time.Duration
	connection net.Conn
	reader     *bufio.Reader
}

func newRespClient(endpoint string, timeout time.Duration) (client, error) {
	c := &respClient{endpoint: endpoint, timeout: timeout}
	return c, c.dial()
}

func (c *respClient) dial() error {
	connection, err := net.Dial("tcp", c.endpoint)
	if err == nil {
		c.connection, c.reader = connection, bufio.NewReader(connection)
	}
	return err
}

func (c *respClient) ask(arguments ...string) (string, error) {
	if c.timeout > 0 {
		c.connection.SetDeadline(time.Now().Add(c.timeout))
	}
	answer, err := c.exchange(arguments)
	if timeout, ok := err.(net.Error); ok && timeout.Timeout() {
		// A late reply would be mistaken for the reply to the next request.
		c.connection.Close()
		if failed := c.dial(); failed != nil {
			return "", failed
		}
	}
	return answer, err
}

func (c *respClient) exchange(arguments []string) (string, error) {
	var request strings.Builder
	pack(&request, arguments...)
	if _, err := io.WriteString(c.connection, request.String()); err != nil {
		return "", err
	}
	return c.read()
}

func pack(request *strings.Builder, arguments ...string) {
	fmt.Fprintf(request, "*%d\r\n", len(arguments))
	for _, argument := range arguments {
		fmt.Fprintf(request, "$%d\r\n%s\r\n", len(argument), argument)
	}
}

// read returns one reply. For an array it returns the length; the elements follow as separate replies.
func (c *respClient) read() (string, error) {
	line, err := c.reader.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimRight(line, "\r\n")
	switch line[0] {
	case '+', '*', ':':
		return line[1:], nil
	case '$':
		size, err := strconv.Atoi(line[1:])
		if err != nil || size < 0 {
			return "", fmt.Errorf("no such key")
		}
		data := make([]byte, size+2)
		_, err = io.ReadFull(c.reader, data)
		return string(data[:size]), err
	}
	return "", fmt.Errorf("%s", line)
}

func (c *respClient) put(key, value string) error {
	answer, err := c.ask("SET", key, value)
	if err == nil && answer != "OK" {
		err = fmt.Errorf("SET was answered with %q", answer)
	}
	return err
}

func (c *respClient) putMany(keys []string, value string) error {
	arguments := []string{"MSET"}
	for _, key := range keys {
		arguments = append(arguments, key, value)
	}
	answer, err := c.ask(arguments...)
	if err == nil && answer != "OK" {
		err = fmt.Errorf("MSET was answered with %q", answer)
	}
	return err
}

func (c *respClient) pipe(keys []string, value string, transaction bool) error {
	var request strings.Builder
	var expected []string
	if transaction {
		pack(&request, "MULTI")
		expected = append(expected, "OK")
	}
	for _, key := range keys {
		pack(&request, "SET", key, value)
		if transaction {
			expected = append(expected, "QUEUED")
		}
	}
	if transaction {
		pack(&request, "EXEC")
		expected = append(expected, strconv.Itoa(len(keys)))
	}
	for range keys {
		expected = append(expected, "OK")
	}
	if _, err := io.WriteString(c.connection, request.String()); err != nil {
		return err
	}
	for _, one := range expected {
		if answer, err := c.read(); err != nil || answer != one {
			return fmt.Errorf("%q instead of %q, %v", answer, one, err)
		}
	}
	return nil
}

func (c *respClient) get(key string) (string, error) { return c.ask("GET", key) }

// ---------------------------------------------------------------- load

// ask sends one request for the given operation, starting at the given key number.
func ask(c client, operation string, number, keys, batch int, value string) error {
	key := func(n int) string { return fmt.Sprintf("key-%08d", n%keys) }
	switch operation {
	case "get":
		found, err := c.get(key(number))
		if err == nil && found != value {
			err = fmt.Errorf("unexpected value: %q", found)
		}
		return err
	case "put-128", "pipeline", "transaction":
		if operation == "put-128" {
			batch = many
		}
		all := make([]string, batch)
		for n := range all {
			all[n] = key(number*batch + n)
		}
		if operation == "put-128" {
			return c.(bundler).putMany(all, value)
		}
		return c.(piper).pipe(all, value, operation == "transaction")
	}
	return c.put(key(number), value)
}

// One request's latency, and its end time relative to the start of the run.
type sample struct {
	end, took time.Duration
}

type result struct {
	Operations int                `json:"operations"`
	Latency    map[string]float64 `json:"latency_ms"`
	Pause      float64            `json:"pause_ms"`
	Errors     int                `json:"errors"`
	FirstError string             `json:"first_error"`
	Seconds    float64            `json:"seconds"`
}

// percentiles returns the latency at each percentile, in milliseconds.
func percentiles(samples []sample) map[string]float64 {
	sort.Slice(samples, func(a, b int) bool { return samples[a].took < samples[b].took })
	latency := map[string]float64{}
	for name, part := range map[string]float64{"p50": 0.5, "p99": 0.99, "p999": 0.999, "max": 1} {
		if len(samples) > 0 {
			at := int(part*float64(len(samples))) - 1
			if at < 0 {
				at = 0
			}
			latency[name] = float64(samples[at].took.Microseconds()) / 1000
		}
	}
	return latency
}

// longestPause returns the longest time without any success, in milliseconds.
func longestPause(samples []sample, end time.Duration) float64 {
	sort.Slice(samples, func(a, b int) bool { return samples[a].end < samples[b].end })
	longest, last := time.Duration(0), time.Duration(0)
	for _, one := range append(samples, sample{end: end}) {
		if one.end-last > longest {
			longest = one.end - last
		}
		last = one.end
	}
	return float64(longest.Microseconds()) / 1000
}

func main() {
	kind := flag.String("kind", "resp", "resp or etcd")
	endpoints := flag.String("endpoints", "", "host:port of each node, separated by commas")
	clients := flag.Int("clients", 64, "number of clients; client n uses node n modulo the number of nodes")
	seconds := flag.Float64("seconds", 5, "duration of the run")
	operation := flag.String("op", "put", "put, get, put-128, pipeline or transaction (run for -seconds); or fill (put each key once)")
	batch := flag.Int("batch", 100, "keys per pipeline or transaction")
	size := flag.Int("size", 100, "value size in bytes")
	keys := flag.Int("keys", 2000, "number of keys")
	timeout := flag.Duration("timeout", 0, "request timeout; 0 disables it")
	flag.Parse()

	connect, known := kinds[*kind]
	if !known {
		fmt.Fprintf(os.Stderr, "this program was built without %q\n", *kind)
		os.Exit(2)
	}
	nodes := strings.Split(*endpoints, ",")
	value := strings.Repeat("v", *size)
	all := make([]client, *clients)
	for n := range all {
		made, err := connect(nodes[n%len(nodes)], *timeout)
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		all[n] = made
	}

	// The number of requests needed to put each key once, or 0 for a timed run.
	requests := 0
	if *operation == "fill" {
		requests, *operation = *keys, "put"
	}

	var wait sync.WaitGroup
	var asked int64
	samples := make([][]sample, *clients)
	errors := make([]int, *clients)
	first := make([]string, *clients)
	begun := time.Now()
	end := begun.Add(time.Duration(*seconds * float64(time.Second)))
	for n := range all {
		wait.Add(1)
		go func(n int) {
			defer wait.Done()
			for number := n; ; number += *clients {
				if requests > 0 {
					if number >= requests {
						return
					}
				} else if number > n && !time.Now().Before(end) {
					// Each client sends at least one request, even if it starts late.
					return
				}
				key := number
				if requests == 0 {
					// A shared counter ensures that no key repeats before all other keys were used.
					key = int(atomic.AddInt64(&asked, 1) - 1)
				}
				at := time.Now()
				if err := ask(all[n], *operation, key, *keys, *batch, value); err != nil {
					errors[n]++
					first[n] = err.Error()
					continue
				}
				now := time.Now()
				samples[n] = append(samples[n], sample{now.Sub(begun), now.Sub(at)})
			}
		}(n)
	}
	wait.Wait()
	took := time.Since(begun)

	done := result{Seconds: took.Seconds()}
	var together []sample
	for n := range all {
		together = append(together, samples[n]...)
		done.Errors += errors[n]
		if done.FirstError == "" {
			done.FirstError = first[n]
		}
	}
	done.Pause = longestPause(together, took)
	done.Operations, done.Latency = len(together), percentiles(together)
	json.NewEncoder(os.Stdout).Encode(done)
}
