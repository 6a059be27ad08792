package replica

import (
	"cmp"
	"context"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/replica/roles"
)

// Intervals of scheduled verifications.
const (
	minVerifyEvery     = time.Hour
	defaultVerifyEvery = 30 * 24 * time.Hour
)

// verifyInterval returns 0 if the replica is verified only on request.
func verifyInterval(r *records.Replica) time.Duration {
	return max(0, cmp.Or(r.VerifyEvery, defaultVerifyEvery))
}

func setVerifyInterval(r *records.Replica, every time.Duration) error {
	if every != 0 && every < minVerifyEvery {
		return api.Errorf(api.Invalid, "verifications must be at least an hour apart").WithHint("0 turns them off")
	}
	r.VerifyEvery = cmp.Or(every, -1)
	return nil
}

// VerifyReplica implements server.Replicas.
func (svc *Service) VerifyReplica(ctx context.Context, name string) (out api.ReplicaVerification, err error) {
	err = svc.command(ctx, name, func(ctx context.Context, _ *records.Replica, e *roles.Engine) error {
		if err := svc.requireRecoveryOfBoth(ctx, e); err != nil {
			return err
		}
		result, err := e.Verify(ctx)
		if err == nil {
			out = *roles.DescribeVerification(result)
		}
		return err
	})
	return out, err
}

func (svc *Service) requireRecoveryOfBoth(ctx context.Context, e *roles.Engine) error {
	if err := svc.deps.Peers.Require(ctx, api.FeatureReplicaRecovery); err != nil {
		return err
	}
	if _, err := e.Greet(ctx); err != nil { // it brings the other site's notice
		return err
	}
	r, err := e.Store.Load(ctx)
	if err == nil && !r.CanVerify {
		return api.Errorf(api.Refused, "site %s has a node that cannot verify replicas", r.Site).WithHint("upgrade it first")
	}
	return err
}

// problemsOfVerifications reports the findings of the running verification, or else of the last verification.
func problemsOfVerifications(r *records.Replica) []api.Problem {
	for _, findings := range [][]string{r.Verifying.Findings, r.Verified.Findings} {
		if len(findings) > 0 {
			subject := problemkind.Subject{Name: r.Name}
			return []api.Problem{problemkind.ReplicaCorrupt.Newf(subject, "%s", strings.Join(findings, "; "))}
		}
	}
	return nil
}
