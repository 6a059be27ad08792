package uring

import "testing"

func TestPutAfterTheEnginesEnd(t *testing.T) {
	p, err := newPool(slabSize)
	if err != nil {
		t.Fatal(err)
	}
	buf := p.Get(PageSize)
	if err := p.close(); err != nil {
		t.Fatal(err)
	}
	p.Put(buf)
	if p.Get(PageSize) != nil {
		t.Error("a closed pool hands out unmapped memory")
	}
}
