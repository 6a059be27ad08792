package web

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/internal/limittest"
)

func TestLimitOfPasswordLength(t *testing.T) {
	limittest.Min(t, MinPassword, "at least 10", func(n int) error { return CheckPassword(strings.Repeat("密", n)) })
}

func TestLimitsOfSessionCounts(t *testing.T) {
	for limit, users := range map[int]int{maxUserSessions: 1, maxSessions: maxSessions} {
		now := time.Now()
		s := newSessionStore(func() time.Time { return now })
		var ids []string
		for i := range limit + 1 {
			now = now.Add(time.Second)
			id, _ := s.begin(User{Name: fmt.Sprint(i % users)})
			ids = append(ids, id)
		}
		for i, id := range ids {
			if ended := s.find(id, false) == nil; ended != (i == 0) {
				t.Errorf("session %d of %d has ended: %v", i, len(ids), ended)
			}
		}
	}
}

func TestLimitsOfSessionTimes(t *testing.T) {
	for limit, inUse := range map[time.Duration]bool{idleLimit: false, ageLimit: true} {
		now := time.Now()
		s := newSessionStore(func() time.Time { return now })
		id, _ := s.begin(User{Name: "ada"})
		for minute := range int(limit / time.Minute) {
			now = now.Add(time.Minute)
			if s.find(id, inUse) == nil {
				t.Fatalf("the session has ended in minute %d of %v", minute, limit)
			}
		}
		now = now.Add(time.Nanosecond)
		if s.find(id, inUse) != nil {
			t.Errorf("the session outlives %v", limit)
		}
	}
}
