package peers

import (
	"errors"
	"testing"

	"lunar/appliance/api"
	"lunar/internal/release"
)

func TestJoiningNodeIsNotCalledOld(t *testing.T) {
	for want, has := range map[api.Code][]string{
		api.Unavailable: {release.PreviousFeature, release.CurrentFeature},
		api.Refused:     {release.PreviousFeature, "another"},
	} {
		err := requireFeature("n2", has, api.FeatureMDMirrors)
		if refusal, ok := errors.AsType[*api.Error](err); !ok || refusal.Code != want {
			t.Errorf("a node with %q: %v, want the code %s", has, err, want)
		}
	}
}
