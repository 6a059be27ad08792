package uring

import "testing"

func TestBufferOutlivesTheEngine(t *testing.T) {
	p, err := newPool(slabSize)
	if err != nil {
		t.Fatal(err)
	}
	buf := p.Get(PageSize)
	if err := p.close(); err != nil {
		t.Fatal(err)
	}
	buf[0] = 1 // as a redirected read does on a worker
	p.Put(buf)
	if !p.unmapped.Load() {
		t.Error("the last Put has not unmapped the closed pool")
	}
	if p.Get(PageSize) != nil {
		t.Error("a closed pool hands out unmapped memory")
	}
}
