package detector

import (
	"testing"
	"time"
)

// A peer stops answering on one or both of two networks, while every tenth tick of this node is late.
func TestBusyNodeLeavesADeadNetwork(t *testing.T) {
	for name, c := range map[string]struct {
		otherAnswers bool
		want         State
	}{"the other network works": {true, Suspect}, "nothing answers": {false, Up}} {
		t.Run(name, func(t *testing.T) {
			d, err := New(Options{Profile: Default()})
			if err != nil {
				t.Fatal(err)
			}
			now := time.Hour
			stamps := []Stamp{{Path: Path{Peer: 1, Network: 1}}, {Path: Path{Peer: 1, Network: 2}}}
			dead, other := &stamps[0], &stamps[1]
			d.Watch(now, []uint16{1}, []WatchedPath{{Path: dead.Path}, {Path: other.Path}})
			for tick := range 40 {
				now += Default().Tick()
				if tick%10 == 9 {
					now += Default().Interval
				}
				dead.Seen, other.Seen = now, now
				if tick < 20 {
					dead.Heard = now
				}
				if tick < 20 || c.otherAnswers {
					other.Heard = now
				}
				d.Judge(Tick{Now: now, Kernel: true}, stamps)
			}
			if d.Path(dead.Path) != c.want || d.Path(other.Path) != Up {
				t.Errorf("the dead path is %v, want %v; the other is %v", d.Path(dead.Path), c.want, d.Path(other.Path))
			}
		})
	}
}
