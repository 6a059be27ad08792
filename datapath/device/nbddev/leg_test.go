package nbddev

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

func TestOptionsAreChecked(t *testing.T) {
	must(t, plain.check())
	for name, change := range map[string]func(*Options){
		"no volume":        func(o *Options) { o.VolumeID = "" },
		"colon":            func(o *Options) { o.Copy = "a:b" },
		"NUL":              func(o *Options) { o.Copy = "a\x00" },
		"long name":        func(o *Options) { o.Copy = strings.Repeat("a", maxName+1) },
		"no size":          func(o *Options) { o.Size = 0 },
		"half a sector":    func(o *Options) { o.Size += 256 },
		"no sector size":   func(o *Options) { o.SectorSize = 0 },
		"no request limit": func(o *Options) { o.MaxRequest = 0 },
		"long requests":    func(o *Options) { o.MaxRequest = maxRequestLimit + pageSize },
		"long discards":    func(o *Options) { o.MaxDiscard = maxDiscardLimit + pageSize },
	} {
		o := plain
		change(&o)
		if o.check() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func FuzzParseIdentifier(f *testing.F) {
	for _, seed := range []string{"lunar-leg:v:n:S", "lunar-leg:v:n", "lunar-leg:::", "v:n:S", ""} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, identifier string) {
		if l, isLeg := parseIdentifier(identifier); isLeg && l.identifier() != identifier {
			t.Errorf("%q became %q", identifier, l.identifier())
		}
	})
}

func TestUdevRulesMatchEveryLeg(t *testing.T) {
	rules, err := os.ReadFile("59-lunar-legs.rules")
	must(t, err)
	matches := func(key, value string) {
		t.Helper()
		pattern := regexp.MustCompile(key + `"([^"|]*)`).FindSubmatch(rules)[1]
		if matched, err := path.Match(string(pattern), value); !matched {
			t.Fatalf("%s does not match %s: %v", pattern, value, err)
		}
	}
	matches(`ATTRS\{backend\}==`, Leg{VolumeID: "v", Copy: "n", serial: "S"}.identifier())
	matches("KERNEL!=", fmt.Sprint("nbd", firstIndex))
	matches("KERNEL!=", fmt.Sprint("nbd", lastIndex))
}
