package content

import (
	"errors"
	"syscall"
	"testing"
)

func TestOwnAttributesAreHidden(t *testing.T) {
	for _, name := range []string{"user.lunar.disk", "user.lunar.thin", "user.lunar.restored"} {
		if _, err := new(Tree).Attribute(t.Context(), "V", "a.img", name); !errors.Is(err, syscall.ENODATA) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
