package points

import (
	"cmp"
	"context"
	"encoding/json"
	"math"

	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/replica/stream"
)

// CopyTo gives another volume of this site the point p, under the same label. Both volumes have base, which may be nil.
// It needs the source's coordinator on this node, and continues an interrupted copy.
func (r *Replica) CopyTo(ctx context.Context, to *Replica, p roles.Point, base *roles.Point) error {
	manifest, err := r.Manifest(ctx, p)
	for left := math.MaxInt; err == nil && left > 0; {
		before := left
		if left, err = r.copyRound(ctx, to, p, base, manifest); left >= before {
			return errSuperseded
		}
	}
	return err
}

// copyRound returns the number of rounds that are left.
func (r *Replica) copyRound(
	ctx context.Context, to *Replica, p roles.Point, base *roles.Point, manifest json.RawMessage,
) (left int, err error) {
	session, err := to.Receive(ctx, p, base, manifest)
	if err != nil {
		return 0, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
		defer cancel()
		err = cmp.Or(err, session.Close(ctx))
	}()
	source, err := r.Send(ctx, p, base, session.Plan)
	if err != nil {
		return 0, err
	}
	sender, err := stream.NewSender(source.Images,
		stream.SendOptions{Local: session.Stream, From: source.From, NoCompress: true, Memory: r.Memory()})
	if err == nil {
		err = sender.Run(ctx)
	}
	if err := cmp.Or(err, source.Close(ctx)); err != nil || source.RoundsLeft > 0 {
		return source.RoundsLeft, err
	}
	_, err = session.Commit(ctx, p)
	return 0, err
}

// CopyNotesTo gives another volume the copy of the record, and the list of what the last release has taken away.
func (r *Replica) CopyNotesTo(ctx context.Context, to *Replica) error {
	return r.onVolume(func(from *groupVolume) error {
		for _, name := range []string{recordFile, leftFile} {
			var content json.RawMessage
			err := from.readFile(ctx, from.own(name), &content)
			if err == nil {
				err = to.onVolume(func(g *groupVolume) error { return g.replaceFile(ctx, g.own(name), content) })
			}
			if err != nil && !isLost(err) {
				return err
			}
		}
		return nil
	})
}
