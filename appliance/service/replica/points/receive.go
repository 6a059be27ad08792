package points

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/replica/stream"
	"lunar/datapath/volume"
	"lunar/internal/memory"
)

// Session receives one point into a work folder. Its owner closes it, and calls one method at a time.
type Session struct {
	Plan   json.RawMessage  // for the sender's Send
	Stream *stream.Receiver // takes the sender's batches

	stored   string
	work     *workFolder
	final    bool // no further round follows
	manifest *pointManifest
	files    *openFiles
	space    images.SpaceAllowance
}

// Receive checks the other site's manifest, and prepares the files that become p. Both sites have base, which
// may be nil. It returns api.Busy while an earlier session has files open, and no such session writes afterwards.
func (r *Replica) Receive(
	ctx context.Context, p roles.Point, base *roles.Point, manifest json.RawMessage,
) (*Session, error) {
	m, err := decodeManifest(manifest)
	if err != nil {
		return nil, err
	}
	return resultOn(r, func(g *groupVolume) (*Session, error) {
		if err := cmp.Or(checkStored(p.Stored), g.checkFits(m)); err != nil {
			return nil, err
		}
		work, err := g.takeWork(ctx)
		if err != nil {
			return nil, err
		}
		plan, err := work.prepare(ctx, m, base)
		if err != nil {
			return nil, err
		}
		s := &Session{stored: p.Stored, work: work, manifest: m, files: newOpenFiles(g.io, true)}
		_, last := m.rounds(plan.Holds)
		s.final = plan.Round >= last
		if s.Stream, err = s.newReceiver(plan, r.Memory()); err != nil {
			return nil, errors.Join(err, work.setState(ctx, workState{}))
		}
		s.Plan, err = json.Marshal(plan)
		return s, err
	})
}

// checkFits refuses a point whose images this site could not make.
func (g *groupVolume) checkFits(m *pointManifest) error {
	for i := range m.Images {
		if at := g.pathOf(m.Images[i].path()); !isReplicable(at) {
			return api.Errorf(api.Invalid, "%.200q is a name reserved by Lunar", g.imageName(at))
		}
	}
	return g.checkVolume()
}

func (s *Session) newReceiver(plan transferPlan, budget *memory.Budget) (*stream.Receiver, error) {
	var sinks []stream.SinkImage
	for i, at := range s.manifest.filesIn(s.work.at) {
		im := &s.manifest.Images[i]
		sinks = append(sinks, stream.SinkImage{Key: im.Key, Size: im.Size, Sink: &workSink{s, at}})
	}
	checkpoint := func(ctx context.Context, position int64) error {
		plan.From = position
		return operation.APIError(s.work.setState(ctx, workState{Toward: plan}))
	}
	return stream.NewReceiver(sinks, stream.ReceiveOptions{From: plan.From, Checkpoint: checkpoint, Memory: budget})
}

// Close ends the session and closes its files. The next one continues from what has arrived.
func (s *Session) Close(ctx context.Context) error {
	return operation.APIError(cmp.Or(s.Stream.Close(ctx), s.files.closeUnused(ctx)))
}

// Commit makes the point with the label p, if all of it has arrived. It is whole and durable on return.
func (s *Session) Commit(ctx context.Context, p roles.Point) (roles.Point, error) {
	if p.Stored != s.stored || !s.final {
		return roles.Point{}, errSuperseded
	}
	made, err := s.work.makeOnce(ctx, p.Stored, func() error { return s.seal(ctx, p) })
	return made, operation.APIError(err)
}

func (s *Session) seal(ctx context.Context, p roles.Point) error {
	g := s.work.groupVolume
	if err := cmp.Or(s.Stream.Finish(ctx), s.files.closeUnused(ctx)); err != nil {
		return err
	}
	point, paths := &storedPoint{pointManifest: *s.manifest}, s.manifest.filesIn(s.work.at)
	digest := point.digest()
	for i, at := range paths {
		if size := point.Images[i].Size; size != g.wholeSectors(size) {
			if err := g.io.Resize(ctx, at, size, true); err != nil {
				return err
			}
		}
	}
	names, err := g.takeParts(ctx, p.Stored, paths, g.takePlain)
	if err != nil {
		return err
	}
	if err := g.finishParts(ctx, point, names, paths); err != nil {
		return err
	}
	if point.digest() != digest {
		return errors.Join(errors.New("a file has changed its size while it was received"),
			s.work.setState(ctx, workState{}))
	}
	// This also proves that the folder was this session's when the snapshots were taken.
	if err := s.work.setState(ctx, workState{Equals: digest}); err != nil {
		return err
	}
	if err := g.publish(ctx, point, p); err != nil {
		return err
	}
	_ = g.removeAll(ctx, g.own(seedFolder)) // or the next point does
	return nil
}

// workSink is a stream.Sink for a work file.
type workSink struct {
	session *Session
	at      string
}

func (k *workSink) use(ctx context.Context, call func(*volume.Image) error) error {
	err := k.session.files.use(ctx, k.at, call)
	if isAbsent(err) {
		return errSuperseded
	}
	return operation.APIError(err)
}

// ReadAt implements stream.Sink.
func (k *workSink) ReadAt(ctx context.Context, p []byte, off int64) error {
	return k.use(ctx, func(im *volume.Image) error {
		return k.session.work.withBuffer(ctx, len(p), func() (int, error) { return im.ReadAt(p, off) })
	})
}

// WriteAt implements stream.Sink.
func (k *workSink) WriteAt(ctx context.Context, p []byte, off int64) error {
	return k.use(ctx, func(im *volume.Image) error {
		return k.session.spend(ctx, int64(len(p)), func() error {
			return k.session.work.withBuffer(ctx, len(p), func() (int, error) { return im.WriteAt(p, off) })
		})
	})
}

// Discard implements stream.Sink.
func (k *workSink) Discard(ctx context.Context, off, n int64) error {
	return k.use(ctx, func(im *volume.Image) error { return im.Discard(off, n) })
}

// Sync implements stream.Sink.
func (k *workSink) Sync(ctx context.Context) error {
	return operation.APIError(k.session.files.flush(ctx, k.at))
}
