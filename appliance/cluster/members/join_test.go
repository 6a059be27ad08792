package members

import (
	"slices"
	"testing"
)

// Commands would otherwise refuse the node as too old, until its first session.
func TestJoiningNodeHasItsFeaturesAtOnce(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "b")
	o.Features = append(currentFeatures(), "another")
	a, b := newNode(t, "a"), openNode(t, o)
	must(t, a.Init(t.Context()))
	must(t, b.Join(t.Context(), "", newTokenOf(t, a)))
	member, err := a.Registry.Member(t.Context(), "b")
	must(t, err)
	if !slices.Equal(member.Features, o.Features) {
		t.Errorf("the record has the features %q", member.Features)
	}
}
