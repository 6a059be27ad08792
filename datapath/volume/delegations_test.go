package volume

import (
	"log/slog"
	"testing"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// Most of these events follow one another, so a test through the coordinator would miss the loss of one.
func TestDelegationsEndWithTheirAttachment(t *testing.T) {
	const address = 1 << 19
	for name, end := range map[string]func(im *Image) error{
		"a recall": func(im *Image) error {
			a, r := im.attached.Load(), layout.Range{Off: 4096, Len: 512}
			return a.Recall(t.Context(), protocol.Recall{Call: a.call, Number: 1, Range: r})
		},
		"a pause": func(im *Image) error { im.pause(); return nil },
		"a new attachment": func(im *Image) error {
			return im.newAttachment(im.v.term.Load()).activate(wholeGrant(1), 2)
		},
		"a new coordinator": func(im *Image) error {
			_, _, err := im.v.beginTerm(t.Context(), &fakeCoordinator{})
			return err
		},
		"the beginning of Close": func(im *Image) error {
			defer im.view.Store(im.view.Load())
			return im.quiesce(t.Context())
		},
		"the loss of the file": func(im *Image) error {
			defer im.view.Store(im.view.Load())
			im.dropView()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := readcache.New(1<<20, slog.New(slog.DiscardHandler))
			t.Cleanup(store.Close)
			im, _ := openGrantedWith(t, func(r *uring.Ring) Lane { return r }, Options{ReadCache: store})
			answer := protocol.Delegation{Extents: []layout.Extent{{DevOff: address, Len: 4096, State: layout.Shared}}}
			_, a, request := im.beginDelegationRequest(0)
			im.acceptDelegations(a, request, answer)
			im.v.SetCachedBlocks(CacheShared)
			buf := im.v.opts.Engine.Pool().Get(4096)
			defer im.v.opts.Engine.Pool().Put(buf)
			isCached := func() bool { return store.Read(readcache.Key{Space: im.v.addressSpace, Off: address}, buf) }
			eventually.True(t, "a fill", func() bool {
				err := im.runOnLane(func(lane int, done func(error)) { im.ReadCached(lane, buf, 0, true, done) })
				return err == nil && isCached()
			})
			if delegationMemory.Load() <= 0 {
				t.Error("the delegation's memory is not counted")
			}
			_, a, request = im.beginDelegationRequest(0)
			if err := end(im); err != nil {
				t.Fatal(err)
			}
			im.acceptDelegations(a, request, answer)
			if held := im.delegations.extents.Load() != nil; held || isCached() || delegationMemory.Load() != 0 {
				t.Errorf("delegated: %v; cached: %v; %d bytes are counted", held, isCached(), delegationMemory.Load())
			}
		})
	}
}

func TestDelegationsAreGivenUpAtTheLimitOfTheirMemory(t *testing.T) {
	im, _ := openGranted(t, func(r *uring.Ring) Lane { return r })
	_, a, request := im.beginDelegationRequest(0)
	im.acceptDelegations(a, request, protocol.Delegation{Extents: []layout.Extent{{Len: 4096, State: layout.Shared}}})
	delegationMemory.Add(maxDelegationMemory)
	_, a, _ = im.beginDelegationRequest(0)
	if left := delegationMemory.Add(-maxDelegationMemory); a != nil || left != 0 {
		t.Errorf("requested: %v; %d bytes are left", a != nil, left)
	}
}
