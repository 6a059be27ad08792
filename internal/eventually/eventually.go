// Package eventually lets a test wait for a condition.
//
// There is one limit, and it is generous: it ends a test that hangs, and says nothing about speed. A test that has a
// goal for a duration measures it, and hands it to package bars.
package eventually

import (
	"errors"
	"testing"
	"time"
)

// Limit is how long a condition may take to hold.
const Limit = 90 * time.Second

// The pause between two looks grows from the first to the longest, since a look may start a program.
const (
	firstPause   = time.Millisecond
	longestPause = 25 * time.Millisecond
)

var errFalse = errors.New("it does not hold")

// True returns when holds does, and ends the test after Limit. what names the condition in the failure.
func True(tb testing.TB, what string, holds func() bool) {
	tb.Helper()
	NoError(tb, what, func() error {
		if !holds() {
			return errFalse
		}
		return nil
	})
}

// NoError returns when check returns nil, and ends the test with its last error after Limit.
func NoError(tb testing.TB, what string, check func() error) {
	tb.Helper()
	began := time.Now()
	for pause := firstPause; ; pause = min(pause+pause/4, longestPause) {
		late := time.Since(began) > Limit // before the look, so that a stalled test has one more
		err := check()
		if err == nil {
			return
		}
		if late {
			tb.Fatalf("waited %v for %s: %v", Limit, what, err)
			return
		}
		time.Sleep(pause)
	}
}
