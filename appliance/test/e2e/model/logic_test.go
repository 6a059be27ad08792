package model

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

var (
	sector0   = sectorRange{0, 1}
	errBroken = errors.New("the path broke")
)

func version(d *disk, n int) []byte { return stamps(d.name, sector0, n) }

func put(d *disk, n int, outcome error) {
	d.begin("write", 0, sectorsOf(version(d, n))).finish(outcome)
}

// allowed returns the versions up to 9 that a view accepts.
func allowed(v *readWindow) (versions []int) {
	v.close()
	for n := range 10 {
		if v.checkRead(version(v.disk, n)) == nil {
			versions = append(versions, n)
		}
	}
	return versions
}

func TestDoubtLastsUntilTheNextAcknowledgement(t *testing.T) {
	d := new(model).newDisk("a", 1, nil)
	for i, step := range []struct {
		outcome error
		want    []int
	}{{nil, []int{1}}, {nil, []int{2}}, {errBroken, []int{2, 3}}, {errBroken, []int{2, 3, 4}}, {nil, []int{5}}} {
		put(d, i+1, step.outcome)
		if got := allowed(d.watch(sector0)); !slices.Equal(got, step.want) {
			t.Errorf("after version %d the sector may hold %v, want %v", i+1, got, step.want)
		}
	}
}

func TestReadMaySeeChangesBesideIt(t *testing.T) {
	d := new(model).newDisk("a", 1, nil)
	put(d, 1, nil)
	put(d, 2, nil)
	v := d.watch(sector0)
	put(d, 3, nil)
	v.close()
	put(d, 4, nil)
	if got := allowed(v); !slices.Equal(got, []int{2, 3}) {
		t.Errorf("the read may return %v, want 2 and 3", got)
	}
	torn := slices.Concat(version(d, 2)[:128], version(d, 3)[128:])
	if err := v.checkRead(torn); err != nil {
		t.Errorf("a read that overtook a write: %v", err)
	}
	if (copyWindows{v}).check([][]byte{torn}) == nil {
		t.Error("a snapshot with a torn sector passes")
	}
}

func TestDataIsNoHole(t *testing.T) {
	d := new(model).newDisk("a", 2, nil)
	all := sectorRange{0, 2}
	put(d, 1, errBroken)
	if err := d.watch(all).checkHole(all); err != nil {
		t.Errorf("a write in doubt: %v", err)
	}
	put(d, 2, nil)
	if err := d.watch(all).checkHole(sectorRange{1, 1}); err != nil {
		t.Errorf("a sector that was never written: %v", err)
	}
	if d.watch(all).checkHole(all) == nil {
		t.Error("acknowledged data passes as a hole")
	}
}

func TestCopyIsOfOneInstant(t *testing.T) {
	m := new(model)
	a, b := m.newDisk("a", 1, nil), m.newDisk("b", 1, nil)
	put(a, 1, nil)
	put(b, 2, nil)
	c := copyWindows{a.watch(sector0), b.watch(sector0)}
	put(a, 3, nil)
	put(b, 4, nil)
	put(a, 5, nil)
	c.close()
	for pair, want := range map[[2]int]bool{
		{1, 2}: true, {3, 2}: true, {3, 4}: true, {5, 4}: true, {1, 4}: false, {5, 2}: false, {3, 6}: false,
	} {
		if err := c.check([][]byte{version(a, pair[0]), version(b, pair[1])}); (err == nil) != want {
			t.Errorf("versions %v: %v", pair, err)
		}
	}
}

func TestMismatchTellsTheStory(t *testing.T) {
	d := new(model).newDisk("a", 1, nil)
	put(d, 1, errBroken)
	put(d, 2, nil)
	err := d.watch(sector0).checkRead([]byte(stamp("b", 7, 9)))
	for _, want := range []string{
		"sector 0 of a", `expected "a sector 0 version 2"`, `found    "b sector 7 version 9"`, errBroken.Error(),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is missing in: %v", want, err)
		}
	}
}

func putCached(d *disk, n int) {
	c := d.begin("write", 0, sectorsOf(version(d, n)))
	c.cacheable = true
	c.finish(nil)
}

func TestBlackoutMayUndoOnlyUnflushedChanges(t *testing.T) {
	for name, c := range map[string]struct {
		steps func(d *disk) // after a durable version 1
		want  []int
	}{
		"unflushed": {func(d *disk) { putCached(d, 2); putCached(d, 3) }, []int{1, 2, 3}},
		"FUA":       {func(d *disk) { putCached(d, 2); put(d, 3, nil); putCached(d, 4) }, []int{3, 4}},
		"flush":     {func(d *disk) { putCached(d, 2); d.beginFlush()(); putCached(d, 3) }, []int{2, 3}},
		"a flush that began earlier": {func(d *disk) {
			done := d.beginFlush()
			putCached(d, 2)
			done()
		}, []int{1, 2}},
		"cache off": {func(d *disk) {
			d.beginSwitch(cacheOn)(nil)
			d.beginSwitch(cacheOff)(nil)
			putCached(d, 2)
		}, []int{2}},
		"cache off after a failure": {func(d *disk) {
			d.beginSwitch(cacheOn)(nil)
			d.beginSwitch(cacheOff)(errBroken)
			d.beginSwitch(cacheOff)(nil)
			putCached(d, 2)
		}, []int{1, 2}},
		"cache off beside on": {func(d *disk) {
			d.beginSwitch(cacheOn)(nil)
			off, on := d.beginSwitch(cacheOff), d.beginSwitch(cacheOn)
			on(nil)
			off(nil)
			putCached(d, 2)
		}, []int{1, 2}},
		"an answer after the blackout": {func(d *disk) {
			late := d.begin("write", 0, sectorsOf(version(d, 2)))
			late.cacheable = true
			d.loseCache()
			late.finish(nil)
			d.beginFlush()()
		}, []int{1, 2}},
	} {
		d := new(model).newDisk("a", 1, nil)
		put(d, 1, nil)
		c.steps(d)
		d.loseCache()
		if got := allowed(d.watch(sector0)); !slices.Equal(got, c.want) {
			t.Errorf("%s: the sector may hold %v, want %v", name, got, c.want)
		}
	}
}
