package health

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

func kindsOf(problems []api.Problem) (kinds []string) {
	for _, p := range problems {
		kinds = append(kinds, p.Kind)
	}
	return kinds
}

// Scrapes share one assessment, do not wait for an assessment that hangs, and keep what cannot be judged.
func TestSampler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type result struct {
			problems []api.Problem
			unknown  []string
		}
		results := make(chan result, 1)
		s := NewSampler("n1")
		go s.Run(t.Context(), func(ctx context.Context) ([]api.Problem, []string) {
			select {
			case r := <-results:
				return r.problems, r.unknown
			case <-ctx.Done():
				return nil, nil
			}
		})
		scrape := func(wait time.Duration, health api.Health, kinds ...string) {
			t.Helper()
			began := time.Now()
			got := s.Stats()
			if took := time.Since(began); took != wait || got.Health != health || !slices.Equal(kindsOf(got.Problems), kinds) {
				t.Errorf("after %v: %+v", took, got)
			}
		}
		results <- result{problems: []api.Problem{problemkind.SANPaths.Newf(named("n2"), "lost")}}
		scrape(0, api.HealthWarning, "san-paths")
		scrape(0, api.HealthWarning, "san-paths")

		time.Sleep(sampleAge) // the next assessment hangs
		scrape(sampleWait, api.HealthWarning, "san-paths")
		scrape(0, api.HealthWarning, "san-paths")
		time.Sleep(hangLimit)
		scrape(0, api.HealthCritical, "status-hangs", "san-paths")

		results <- result{[]api.Problem{problemkind.ClusterDatabase.Newf(noSubject, "down")}, []string{allKeys}}
		synctest.Wait()
		scrape(0, api.HealthCritical, "cluster-database", "san-paths")

		time.Sleep(sampleAge)
		results <- result{}
		scrape(0, api.HealthOK)
	})
}
