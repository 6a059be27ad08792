package replica

import (
	"context"
	"errors"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
)

// undoLimit bounds the removal of a test that has failed half way.
const undoLimit = time.Minute

// TestReplica serves POST /v1/replicas/{name}/test. The record names the test first, so that one that breaks off can be
// ended.
func (svc *Service) TestReplica(ctx context.Context, name string, order api.TestReplica) (api.ReplicaTest, error) {
	r, err := svc.findUsable(ctx, name)
	if err != nil {
		return api.ReplicaTest{}, err
	}
	if err := export.CheckTemporaryCHAP(order.CHAP, order.NoCHAP || len(order.Allow) == 0); err != nil {
		return api.ReplicaTest{}, err
	}
	point, err := svc.engine(r, nil).Find(ctx, order.Point, order.Unverified)
	if err != nil {
		return api.ReplicaTest{}, explain(name, err)
	}
	begun := records.ReplicaTest{Point: point.Name(), Since: time.Now().UTC()}
	if err := svc.replaceTest(ctx, r, time.Time{}, begun); err != nil {
		return api.ReplicaTest{}, explain(name, err)
	}
	made, err := svc.points(r).StartTest(ctx, point, order.Allow, order.CHAP)
	if err == nil {
		whole := begun
		whole.Target = made.Target
		var paths []string
		for _, image := range made.Images {
			_, path, _ := strings.Cut(image, "/")
			paths = append(paths, path)
		}
		whole.SetPaths(paths)
		for _, l := range made.LUNs {
			whole.LUNs = append(whole.LUNs, records.TestLUN{Number: l.Number, Production: l.Production})
		}
		err = svc.replaceTest(ctx, r, begun.Since, whole)
	}
	if err != nil {
		svc.undoTest(ctx, r, begun.Since, err)
		return api.ReplicaTest{}, explain(name, err)
	}
	if r.Role == string(api.ReplicaStandby) {
		svc.noteObstacle(ctx, r)
	}
	svc.recordEvent(ctx, r, "test", ": clones of point %s are mapped to %s", begun.Point, made.Target)
	made.Since = begun.Since
	return made, nil
}

func (svc *Service) undoTest(ctx context.Context, r *records.Replica, since time.Time, cause error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoLimit)
	defer cancel()
	var err error
	if api.CodeOf(cause) == api.Exists { // what is there may be another test's
		err = svc.replaceTest(ctx, r, since, records.ReplicaTest{})
	} else {
		err = svc.endTest(ctx, r, since, true)
	}
	if err != nil {
		svc.deps.Log.Warn("cannot clean up after a failed failover test", "replica", r.Name, "error", err)
	}
}

// replaceTest stores next in place of the test that began at since, and updates r.
func (svc *Service) replaceTest(
	ctx context.Context, r *records.Replica, since time.Time, next records.ReplicaTest,
) error {
	stored, err := svc.deps.Store.Update(ctx, r.ID, func(r *records.Replica) error {
		switch {
		case r.Deleting:
			return errDeleting(r)
		case r.Test.Since.Equal(since):
			r.Test = next
			return nil
		case r.Test.Point == "":
			return errTestEnded
		}
		return api.Errorf(api.Exists, "replica %s is already being tested, with point %s", r.Name, r.Test.Point).
			WithHint("end the test first: lunarctl replica test %s --end", r.Name)
	})
	if err == nil {
		*r = stored
	}
	return err
}

var errTestEnded = api.Errorf(api.Failed, "the test was ended during the operation")

// EndReplicaTest serves DELETE /v1/replicas/{name}/test.
func (svc *Service) EndReplicaTest(ctx context.Context, name string, force bool) error {
	r, err := svc.findUsable(ctx, name)
	if err != nil {
		return err
	}
	tested := r.Test.Point
	if err := svc.endTest(ctx, r, r.Test.Since, force); err != nil { // a restored database may not know of it
		return explain(name, err)
	}
	if tested != "" {
		svc.recordEvent(ctx, r, "test", ": the test of point %s was ended", tested)
	}
	return nil
}

func (svc *Service) endTest(ctx context.Context, r *records.Replica, since time.Time, force bool) error {
	err := svc.points(r).EndTest(ctx, force)
	if err == nil {
		err = svc.replaceTest(ctx, r, since, records.ReplicaTest{})
	}
	if errors.Is(err, errTestEnded) {
		return nil
	}
	return err
}

func (svc *Service) describeTest(r *records.Replica) *api.ReplicaTest {
	if r.Test.Point == "" {
		return nil
	}
	out := &api.ReplicaTest{Point: r.Test.Point, Since: r.Test.Since, Target: r.Test.Target, Images: []string{}}
	for _, path := range r.Test.Paths {
		out.Images = append(out.Images, join(svc.volumeName(r), path))
	}
	for i, l := range r.Test.LUNs[:min(len(r.Test.LUNs), len(out.Images))] {
		out.LUNs = append(out.LUNs, api.ReplicaTestLUN{Number: l.Number, Image: out.Images[i], Production: l.Production})
	}
	return out
}
