package api

import (
	"net/url"
	"testing"
)

func FuzzIOHistoryQuery(f *testing.F) {
	for _, seed := range []string{"", "span=721h", "span=-1h", "limit=-1", "kind=host&until=2026-01-02T03:04:05Z"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		values, _ := url.ParseQuery(text)
		q, err := ParseIOHistoryQuery(values)
		if err == nil && (q.Span <= 0 || q.Span > HistorySpan || q.Limit < 1 || q.Limit > MaxTopLimit) {
			t.Errorf("accepted %+v", q)
		}
	})
}
