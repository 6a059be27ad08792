package daemon

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/replica/stream"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/memory"
	"lunar/internal/seeds"
)

// pointsRig is a node with two volumes, which stand for the two sites of a replica.
type pointsRig struct {
	*testNode
	near, far *pointsSide
	random    *rand.ChaCha8
	serial    int64
}

// pointsSide is a replica's group on one volume.
type pointsSide struct {
	*points.Replica
	rig    *pointsRig
	volume string
	io     *volume.Volume
}

const rigReplica = "0123456789abcdef"

func newPointsRig(t *testing.T, sectorSize uint32) *pointsRig {
	r := &pointsRig{testNode: newTestNode(t), random: rand.NewChaCha8([32]byte{byte(seeds.One(t))})}
	r.start()
	placeholder := &records.Replica{ID: rigReplica, Name: "rig", ReplicaState: roles.NewStandby()} // prevents adoption
	must(t, r.daemon.db.ReplicaStore().Add(t.Context(), placeholder, func([]records.Replica) error { return nil }))
	r.near, r.far = r.addSide("Volume1", "", "xfs", sectorSize), r.addSide("Far", "dr", "xfs", sectorSize)
	return r
}

func (r *pointsRig) addSide(name, folder, fs string, sectorSize uint32) *pointsSide {
	device := loopdev.Scratch(r.t, 400<<20, loopdev.Options{BlockSize: sectorSize}).Path
	r.t.Cleanup(r.stop)
	_, err := r.client.AddVolume(r.t.Context(), api.AddVolume{Device: device, Name: name, Format: fs})
	must(r.t, err)
	s := &pointsSide{rig: r, volume: name}
	s.open(folder)
	return s
}

// open connects the side to the running daemon, with nothing remembered.
func (s *pointsSide) open(folder string) {
	p := s.rig.daemon.parts
	store := points.NewStore(points.Deps{
		DB: s.rig.daemon.db, Events: p.events, Volumes: p.volumes, Hooks: p.hooks, Setups: p.setups,
		Targets: p.targets, Sessions: p.sessions, Transfers: p.transfers, Coordinator: p.failover.LocalParts,
	})
	must(s.rig.t, p.volumes.With(s.volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		group := points.Group{ID: rigReplica, Name: "r", VolumeID: v.ID, Folder: folder}
		s.Replica, s.io = store.Replica(group), att.IO
		return nil
	}))
}

func (s *pointsSide) test() (*testing.T, context.Context) { return s.rig.t, s.rig.t.Context() }

func (r *pointsRig) newPoint() roles.Point {
	r.serial++
	p := roles.Point{ReplicaMark: records.ReplicaMark{Number: 1, Term: "00000001", Seq: r.serial, Tag: "0000000a"}}
	p.Stored, p.Serial = p.Name()+"_0000000b", r.serial
	return p
}

func (s *pointsSide) take() roles.Point {
	t, ctx := s.test()
	t.Helper()
	p, err := s.Take(ctx, s.rig.newPoint())
	must(t, err)
	return p
}

func (s *pointsSide) create(at string, size int64) {
	t, ctx := s.test()
	t.Helper()
	must(t, s.io.Create(ctx, at, protocol.CreateOptions{}))
	must(t, s.io.Resize(ctx, at, size, false))
}

func (s *pointsSide) with(at string, call func(*volume.Image) error) {
	t, ctx := s.test()
	t.Helper()
	im, err := s.io.OpenImage(ctx, at)
	must(t, err)
	must(t, errors.Join(call(im), im.Close(ctx)))
}

// write puts n random bytes at off.
func (s *pointsSide) write(at string, off, n int64) {
	s.rig.t.Helper()
	data := make([]byte, n)
	_, _ = s.rig.random.Read(data)
	s.with(at, func(im *volume.Image) error { _, err := im.WriteAt(data, off); return err })
}

// contents returns the images below a folder, by their paths within it.
func (s *pointsSide) contents(folder string) map[string][]byte {
	t, ctx := s.test()
	t.Helper()
	all, err := s.io.List(ctx)
	must(t, err)
	found := map[string][]byte{}
	for _, f := range all {
		if relative, ok := strings.CutPrefix(f.Path, folder); ok && !images.IsReserved(f.Path) {
			data := make([]byte, layout.Sectors(f.Size))
			s.with(f.Path, func(im *volume.Image) error { _, err := im.ReadAt(data, 0); return err })
			found[relative] = data[:f.Size]
		}
	}
	return found
}

func wantContents(t *testing.T, got, want map[string][]byte) {
	t.Helper()
	if a, b := slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)); !slices.Equal(a, b) {
		t.Fatalf("images %q, want %q", a, b)
	}
	for at := range want {
		if !bytes.Equal(got[at], want[at]) {
			t.Fatalf("image %q differs; it has %d bytes, want %d", at, len(got[at]), len(want[at]))
		}
	}
}

// wantPoint checks a point by its test clones.
func (s *pointsSide) wantPoint(p roles.Point, want map[string][]byte) {
	t, ctx := s.test()
	t.Helper()
	_, err := s.StartTest(ctx, p, nil, nil)
	must(t, err)
	wantContents(t, s.contents(path.Join(points.TestFolder, s.Name)+"/"), want)
	must(t, s.EndTest(ctx, false))
}

func (s *pointsSide) wantList(want map[string]roles.Condition) {
	t, ctx := s.test()
	t.Helper()
	if got, err := s.List(ctx); err != nil || !maps.Equal(got, want) {
		t.Fatalf("points %v, %v; want %v", got, err, want)
	}
}

// snapshotOf returns the name of a point's snapshot.
func (s *pointsSide) snapshotOf(p roles.Point) string {
	t, ctx := s.test()
	all, err := s.io.SnapshotEntries(ctx)
	must(t, err)
	return all[slices.IndexFunc(all, func(f protocol.Snapshot) bool { return strings.Contains(f.Name, p.Stored) })].Name
}

// pointTransfer moves a point from one side to the other.
type pointTransfer struct {
	from, to   *pointsSide
	point      roles.Point
	base       *roles.Point
	manifest   json.RawMessage
	session    *points.Session
	roundsLeft int
	batches    int32 // if positive, the later ones are refused
}

// transferTo keeps the point's name on the volume, which the engine does not.
func (s *pointsSide) transferTo(to *pointsSide, p roles.Point, base *roles.Point) *pointTransfer {
	t, ctx := s.test()
	t.Helper()
	manifest, err := s.Manifest(ctx, p)
	must(t, err)
	return &pointTransfer{from: s, to: to, point: p, base: base, manifest: manifest}
}

func (x *pointTransfer) offer() error {
	t, ctx := x.to.test()
	s, err := x.to.Receive(ctx, x.point, x.base, x.manifest)
	if err == nil {
		x.session = s
		t.Cleanup(func() { _ = s.Close(context.Background()) })
	}
	return err
}

func (x *pointTransfer) send() (stream.Counts, error) {
	t, ctx := x.from.test()
	t.Helper()
	var served atomic.Int32
	var refusal atomic.Pointer[error]
	cut := errors.New("the link is cut")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		err := cut
		if x.batches == 0 || served.Add(1) <= x.batches {
			err = x.session.Stream.Serve(w, req)
		}
		if err != nil {
			refusal.CompareAndSwap(nil, &err)
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer server.Close()
	out, err := x.from.Send(ctx, x.point, x.base, x.session.Plan)
	must(t, err)
	defer func() { must(t, out.Close(ctx)) }()
	x.roundsLeft = out.RoundsLeft
	sender, err := stream.NewSender(out.Images, stream.SendOptions{Client: server.Client(), URL: server.URL,
		Memory: memory.Jobs(),
		From:   out.From, Refusal: func(resp *http.Response) error {
			if resp.StatusCode == http.StatusOK {
				return nil
			}
			return *cmp.Or(refusal.Load(), &cut)
		}})
	must(t, err)
	err = sender.Run(ctx)
	return sender.Counts(), err
}

// complete transfers the point, and returns the bytes of data that travelled.
func (x *pointTransfer) complete() int64 {
	t, ctx := x.to.test()
	t.Helper()
	must(t, x.offer())
	counts, err := x.send()
	must(t, err)
	for x.roundsLeft > 0 {
		must(t, x.session.Close(ctx))
		must(t, x.offer())
		more, err := x.send()
		must(t, err)
		counts.Sent += more.Sent
	}
	label := x.point
	label.Images, label.Size, label.Sent = 0, 0, counts.Sent
	got, err := x.session.Commit(ctx, label)
	must(t, errors.Join(err, x.session.Close(ctx)))
	if got.Images != x.point.Images || got.Size != x.point.Size || got.Sent != counts.Sent {
		t.Fatalf("%+v has arrived as %+v", x.point, got)
	}
	return counts.Sent
}

// replicate takes a point of the near side, transfers it, checks it, and that at most so many bytes travelled.
func (r *pointsRig) replicate(base *roles.Point, most int64) *roles.Point {
	r.t.Helper()
	p := r.near.take()
	if sent := r.near.transferTo(r.far, p, base).complete(); sent > most {
		r.t.Errorf("%d bytes were sent, want at most %d", sent, most)
	}
	r.far.wantPoint(p, r.near.contents(""))
	return &p
}
