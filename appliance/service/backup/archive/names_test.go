package archive

import (
	"os"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestNamesThatAreNotUTF8(t *testing.T) {
	m := newModel(t, 1, 0)
	for range 2 {
		m.addPoint(keepOne, nil, "m\xfcller0", "m\xf6ller0", "müller0")
	}
	if got := m.listCopies(); got != "2:m%FCller,m%F6ller,müller" {
		t.Error(got)
	}
	apitest.WantRefusal(t, m.tryPoint(keepOne, noCrash, nil, "%FC1", "\xfc2"), api.Invalid, "rename")
}

// Older releases have stored all bytes that are not UTF-8 as one character.
func TestAmbiguousNameIsNotRestored(t *testing.T) {
	m := newModel(t, 1, 0)
	m.addPoint(keepAll, nil, "a1", "b2")
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	w.Points[0].Images[0].Path, w.Points[0].Images[1].Path = "\xfc", "\xf6"
	must(t, w.save(t.Context()))
	err = WithCopy(t.Context(), s, "V", ByName("\ufffd", ""), func(*Copy) error { return nil })
	apitest.WantRefusal(t, err, api.Invalid, "qemu-img")
}

func TestVolumeFolderAsDestination(t *testing.T) {
	m := newModel(t, 1, 8*block)
	m.addPoints(2)
	top := t.TempDir()
	must(t, os.Rename(m.dir+"/V-"+volumeID, top+"/january"))
	m.dir = top + "/january"
	m.wantPoints("Fi")

	m.dir = top
	s := m.open()
	defer s.Close()
	_, err := m.restore(s, "")
	apitest.WantRefusal(t, err, api.NotFound, "VOLUME-ID")
}

// Windows refuses the names of its devices before a dot.
func TestSafeName(t *testing.T) {
	for name, want := range map[string]string{
		"aux.img": "_aux.img", "Com1.a.b": "_Com1.a.b", "NUL.": "_NUL.", "lpt9.x": "_lpt9.x", "con.x": "_con.x",
		"aux": "aux", "auxiliary.img": "auxiliary.img", "vm/aux.img": "vm_aux.img", "com10.img": "com10.img",
	} {
		if got := safeName(name); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
}
