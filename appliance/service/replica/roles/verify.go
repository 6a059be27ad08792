package roles

import (
	"context"
	"fmt"
	"math"
	"reflect"
	"slices"
	"time"

	"lunar/appliance/api"
)

// A verification compares the newest common point in short slices between the transfers, so it never delays a point for
// long. After a difference it waits for the next point, which repairs the image, and compares the image again.

// maxFindings bounds the texts of a verification.
const maxFindings = 8

// Verify takes a point, and waits until all of its images have been compared with the standby's.
func (e *Engine) Verify(ctx context.Context) (result Verification, err error) {
	asked, _, err := e.survey(ctx, func(r *Record) error {
		if r.Role != primary {
			return r.wrongRole("run lunarctl replica verify %s at the primary")
		}
		if !r.Verifying.Requested {
			r.Verifying = Verification{Began: e.Clock.Now(), Requested: true, After: r.Serial + 1}
			r.Wanted = r.Verifying.After
		}
		r.ring()
		return nil
	})
	if err != nil {
		return result, err
	}
	err = e.await(ctx, func(r *Record) (bool, error) {
		result = r.Verified
		done := result.Began.Equal(asked.Verifying.Began)
		if !done && !r.Verifying.Began.Equal(asked.Verifying.Began) {
			return false, errOvertaken
		}
		return done, nil
	})
	return result, err
}

// planVerification begins a verification that is due, and asks for the point that a verification waits for.
func (r *Record) planVerification(now time.Time) {
	switch {
	case r.Role != primary:
		r.Verifying = Verification{}
	case r.Verifying.Requested:
		r.Wanted = max(r.Wanted, r.Verifying.After)
	case !r.Verifying.Began.IsZero(): // the next regular point brings its repairs
	case r.VerifyFrom.IsZero() || r.VerifyFrom.After(now.Add(clockSlack)):
		r.VerifyFrom = now
	case r.VerifyEvery > 0 && !r.Paused && now.Sub(r.VerifyFrom) >= r.VerifyEvery:
		r.Verifying = Verification{Began: now}
	}
}

// verifySlice advances a verification, if there is one, and reports whether the next step should follow at once.
func (e *Engine) verifySlice(ctx context.Context) (urgent bool, _ error) {
	r, err := e.Store.Load(ctx)
	was, p := r.Verifying, r.stored(r.Shared)
	if err != nil || was.Began.IsZero() || p == nil || !r.own(p) || p.Serial < was.After {
		return false, err
	}
	extents, err := e.Volume.Checksums(ctx, *p, was.Key, was.Offset)
	var verdicts Verdicts
	if err == nil && (len(extents) > 0 || was.Failed == 0) {
		verdicts, err = e.Peer.Compare(ctx, Comparison{Point: p.Name(), Extents: extents})
	}
	if err == nil && len(verdicts) != len(extents) {
		err = malformed("the wrong number of verification results")
	}
	if err != nil {
		return false, fmt.Errorf("the verification cannot continue: %w", err)
	}
	_, err = e.update(ctx, func(r *Record) error {
		switch {
		case !reflect.DeepEqual(r.Verifying, was):
		case len(extents) > 0:
			r.noteVerdicts(extents, verdicts)
		default:
			r.Verified, r.Verifying = was, Verification{}
			r.Verified.Ended = e.Clock.Now()
			r.VerifyFrom = r.Verified.Ended
		}
		return nil
	})
	return was.Requested, err
}

// noteVerdicts advances the verification up to the first extent that has to be repaired.
func (r *Record) noteVerdicts(extents []Extent, verdicts Verdicts) {
	v := &r.Verifying
	v.Repairing = slices.Clone(v.Repairing)
	note := func(x Extent, what string) {
		if len(v.Findings) < maxFindings {
			text := fmt.Sprintf("%s %s, between bytes %d and %d", x.Image, what, x.Off, x.Off+x.Len)
			v.Findings = append(slices.Clip(v.Findings), oneLine(text))
		}
	}
	waits := false
	for i, x := range extents {
		switch {
		case x.Key == v.Key && x.Off < v.Offset: // the image has failed
		case verdicts[i] == extentDiffers && !slices.Contains(v.Repairing, x.Key):
			note(x, "differed")
			v.Differed++
			v.Repairing = append(v.Repairing, x.Key)
			v.After = r.Serial + 1
			waits = true
		case waits:
		case verdicts[i] == extentEqual:
			v.Key, v.Offset = x.Key, x.Off+x.Len
			v.Bytes += x.Data
		default:
			note(x, failureOf(x, verdicts[i]))
			v.Failed++
			v.Key, v.Offset = x.Key, math.MaxInt64
		}
	}
	v.Repairing = slices.DeleteFunc(v.Repairing, func(key string) bool { return key < v.Key })
}

func failureOf(x Extent, verdict byte) string {
	switch {
	case verdict == extentDiffers:
		return "still differs after its repair"
	case x.Sum == "":
		return "cannot be read at the primary"
	}
	return "cannot be read at the standby"
}

// DescribeVerification returns nil for the zero value.
func DescribeVerification(v Verification) *api.ReplicaVerification {
	if v.Began.IsZero() && v.Ended.IsZero() {
		return nil
	}
	return &api.ReplicaVerification{
		Began: v.Began, Ended: v.Ended, Bytes: v.Bytes, Differed: v.Differed, Failed: v.Failed, Findings: v.Findings,
	}
}
