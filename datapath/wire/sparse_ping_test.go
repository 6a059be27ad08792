package wire

import (
	"fmt"
	"testing"
	"time"

	"lunar/datapath/protocol"
)

// connectLinks starts the server, and returns a connected client for each of n links of the pool.
func (s *simCluster) connectLinks(n int, change ...func(*ClientOptions)) (clients []*Client) {
	s.serve()
	for i := range n {
		clients = append(clients, s.client(protocol.NodeID(fmt.Sprint("n", i+2)), 0, change...))
	}
	time.Sleep(time.Second)
	return clients
}

func TestManyLinksPingAtHalfTheRate(t *testing.T) {
	inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
		check := func(links, perLink int64) {
			t.Helper()
			time.Sleep(time.Second + 50*time.Millisecond)
			before := s.net.writes.Load()
			time.Sleep(10 * time.Second)
			if pings := s.net.writes.Load() - before; pings != links*perLink {
				t.Errorf("%d links sent %d pings in 10 s, want %d each", links, pings, perLink)
			}
		}
		clients := s.connectLinks(manyLinks + 1)
		check(manyLinks+1, 25)
		_ = clients[0].Close()
		check(manyLinks, 50)
	})
}

func TestCallRestoresTheRateOfPings(t *testing.T) {
	inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
		s.connectLinks(manyLinks + 1)
		s.pool.mu.Lock()
		defer s.pool.mu.Unlock()
		for _, l := range s.pool.links { // each at another phase of the pings
			mark := l.mark()
			time.Sleep(210 * time.Millisecond)
			if !l.answeredSince(mark) {
				t.Error("no pong has followed the call within one interval")
			}
		}
	})
}

func TestSparsePingsOutlastTheSameStalls(t *testing.T) {
	for _, links := range []int{1, manyLinks + 1} {
		inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
			clients := s.connectLinks(links)
			for round := range 80 { // each stall begins at another phase of the pings
				if round%3 == 0 { // a call changes the rate
					if _, err := clients[0].Space(ctx); err != nil {
						t.Fatal(err)
					}
				}
				s.net.stall(680 * time.Millisecond)
				time.Sleep(2010 * time.Millisecond)
			}
			if dials := s.net.dials.Load(); dials != int64(links) {
				t.Errorf("%d links needed %d connections", links, dials)
			}
		})
	}
}

func TestEitherEndDetectsSilenceWithSparsePings(t *testing.T) {
	for _, silence := range []struct{ server, client time.Duration }{{server: time.Hour}, {client: time.Hour}} {
		inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
			s.connectLinks(manyLinks+1, func(o *ClientOptions) { o.Timing.Silence = silence.client })
			time.Sleep(210 * time.Millisecond) // just after a ping
			s.net.stall(time.Minute)
			time.Sleep(1100 * time.Millisecond)
			if left := s.pool.pinging.Load(); left != 0 {
				t.Errorf("%+v: %d links outlasted the silence", silence, left)
			}
		}, func(o *ServerOptions) { o.Timing.Silence = silence.server })
	}
}
