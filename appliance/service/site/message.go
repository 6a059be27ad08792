package site

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"lunar/appliance/api"
)

// Limits of the JSON of a call, and of its answer. Values are counted because "{}," decodes to far more than 3 bytes.
const (
	MaxMessage      = 32 << 20  // bytes, on a route of AllowLarge
	maxSmallMessage = 256 << 10 // bytes, on the others
	maxValues       = 500_000
	valueBytes      = 64 // the memory that a decoded value is taken to need
)

// messageLimit bounds the time in which the JSON of a call must arrive.
const messageLimit = 10 * time.Minute

// largeRoutes has the paths whose messages may have MaxMessage bytes.
type largeRoutes map[string]bool

func (large largeRoutes) limit(path string) int64 {
	if large[path] {
		return MaxMessage
	}
	return maxSmallMessage
}

// AllowLarge lets a route's calls and answers, to and from this node, have MaxMessage bytes. Call it before Run.
func (s *Service) AllowLarge(path string) { s.large[path] = true }

func checkLength(r *http.Request, limit int64) error {
	if r.ContentLength < 0 || r.ContentLength > limit {
		return api.Errorf(api.TooLarge, "a request must state its length, of at most %s", api.FormatSize(limit))
	}
	return nil
}

// memoryFor estimates the bytes that a message needs once it is decoded.
func memoryFor(length, values int64) int64 { return length + min(values, maxValues)*valueBytes }

// countValues returns at least the number of elements and members in JSON, and at most its length.
func countValues(data []byte) (values int64) {
	quoted := false
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case c == '"':
			quoted = !quoted
		case quoted && c == '\\':
			i++
		case !quoted && (c == ',' || c == '{' || c == '['):
			values++
		}
	}
	return values
}

// decodeMessage returns the count of values. It ignores unknown fields, which a later release may send.
func decodeMessage(from io.Reader, limit int64, into any) (int64, error) {
	data, err := io.ReadAll(io.LimitReader(from, limit+1))
	if err != nil {
		return 0, err
	}
	if int64(len(data)) > limit {
		return 0, fmt.Errorf("the message has more than %s", api.FormatSize(limit))
	}
	values := countValues(data)
	if values > maxValues {
		return 0, fmt.Errorf("the message has more than %d values", maxValues)
	}
	return values, json.Unmarshal(data, into)
}

// readMessage is decodeMessage for a call whose length was checked.
func readMessage(w http.ResponseWriter, r *http.Request, into any) (int64, error) {
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(messageLimit))
	values, err := decodeMessage(r.Body, r.ContentLength, into)
	if err != nil {
		return 0, api.Errorf(api.Invalid, "the request cannot be read: %.200v", err)
	}
	_ = control.SetReadDeadline(time.Time{}) // it would end the request's context
	return values, nil
}
