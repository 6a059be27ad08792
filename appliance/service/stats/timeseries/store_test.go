package timeseries

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"
)

const origin = 20000 * day

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// addMinutes records one read a second.
func addMinutes(t *testing.T, s *Store, from, minutes int64) {
	t.Helper()
	for i := range minutes {
		must(t, s.Add(time.Unix(from+i*minute, 0), time.Minute, Series{"a": {Reads: 60, Wait: 600}}))
	}
}

func everything(s *Store, step int64) Result {
	return s.Query(Query{Until: math.MaxInt64, Step: step, Chart: "a"})
}

func TestCrashesLoseAndRepeatNothing(t *testing.T) {
	dir := t.TempDir()
	for done := int64(0); done < 150; done += 6 {
		addMinutes(t, Open(dir), origin+done*minute, 6)
		for _, step := range []int64{minute, 5 * minute, hour} {
			if got := everything(Open(dir), step).Sums["a"][Reads]; got != float64(60*(done+6)) {
				t.Fatalf("%v reads after %d minutes, in steps of %d s", got, done+6, step)
			}
		}
	}
}

func TestPeaksSurviveAndNodesMerge(t *testing.T) {
	s := Open(t.TempDir())
	must(t, s.Add(time.Unix(origin, 0), time.Minute, Series{"a": {Writes: 2, Wait: 9000}}))
	addMinutes(t, s, origin+minute, 70)
	other := Open(t.TempDir())
	addMinutes(t, other, origin, 1)
	r := everything(other, hour)
	r.Merge(everything(s, hour))
	if want := (Step{Counts{Reads: 3600, Writes: 2, Wait: 45000, Peak: 4500}, 0, hour}); r.Steps[origin] != want {
		t.Errorf("%v, want %v", r.Steps[origin], want)
	}
}

// The other node has recorded no hits, like one of release 0.8.
func TestHitsStayBesideTheirSeries(t *testing.T) {
	dir, other := t.TempDir(), Open(t.TempDir())
	addMinutes(t, other, origin, 1)
	series := Series{"a": {Reads: 60}}
	series.AddHits("a", 45)
	series.AddHits("b", 1)
	must(t, Open(dir).Add(time.Unix(origin, 0), time.Minute, series))
	for _, step := range []int64{minute, 5 * minute, hour} {
		r := everything(other, step)
		r.Merge(everything(Open(dir), step))
		if s := r.Steps[origin]; s.Hits != 45 || s.Counts[Reads] != 120 || r.Hits["a"] != 45 || len(r.Sums) != 1 {
			t.Errorf("step %d: %+v", step, r)
		}
	}
}

func TestClockJumps(t *testing.T) {
	s := Open(t.TempDir())
	for _, from := range []int64{origin, origin + 400*day, -day, origin, origin + hour} {
		addMinutes(t, s, from, 10)
	}
	for step, seconds := range map[int64]float64{minute: 120, 5 * minute: 600, hour: 1200} {
		if got := everything(s, step).Steps[origin]; got.Seconds != seconds || got.Counts[Reads] != seconds {
			t.Errorf("step %d: %v, want one read a second for %v s", step, got, seconds)
		}
	}
}

func TestDamage(t *testing.T) {
	for name, c := range map[string]struct {
		damage func([]byte) []byte
		kept   int
	}{
		"torn":    {func(b []byte) []byte { return b[:len(b)-3] }, 9},
		"flipped": {func(b []byte) []byte { b[len(b)-3] ^= 1; return b }, 9},
		"zeroed":  {func(b []byte) []byte { return make([]byte, len(b)) }, 0},
	} {
		dir := t.TempDir()
		s := Open(dir)
		addMinutes(t, s, origin, 10)
		path := s.tiers[0].log.path(s.tiers[0].log.active)
		data, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path, c.damage(data), 0o600))
		if r := everything(s, minute); !r.Damaged || len(r.Steps) != c.kept {
			t.Errorf("%s: %+v", name, r)
		}
		addMinutes(t, s, origin+10*minute, 1)
		s = Open(dir)
		addMinutes(t, s, origin+11*minute, 1)
		r := everything(s, minute)
		if !r.Damaged || len(r.Steps) != c.kept+2 || r.Sums["a"][Reads] != float64(60*(c.kept+2)) {
			t.Errorf("%s, after two more minutes and a restart: %+v", name, r)
		}
		addMinutes(t, s, origin+hour, 1)
		if r := s.Query(Query{From: origin + hour, Until: origin + day, Step: minute}); r.Damaged || len(r.Steps) != 1 {
			t.Errorf("%s, in a later file: %+v", name, r)
		}
	}
}

func TestOnlyRebuiltStepsInheritAGap(t *testing.T) {
	for minutes, rebuilt := range map[int64]bool{10: true, 70: false} {
		dir := t.TempDir()
		s := Open(dir)
		addMinutes(t, s, origin, minutes)
		must(t, os.Truncate(s.tiers[0].log.path(segment{serial: 1, start: origin}), headerBytes))
		for _, step := range []int64{5 * minute, hour} {
			r := everything(Open(dir), step)
			if short := r.Sums["a"][Reads] < float64(60*minutes); short != rebuilt || r.Damaged != rebuilt {
				t.Errorf("%d minutes in steps of %d s: %+v", minutes, step, r)
			}
		}
	}
}

func TestRetention(t *testing.T) {
	s := Open(t.TempDir())
	const end = origin + 35*day
	for at := int64(origin); at <= end; at += hour / 2 {
		addMinutes(t, s, at, 1)
	}
	for _, age := range []int64{3 * hour, 48 * hour, 30 * day} {
		r := everything(s, int64(StepFor(time.Duration(age)*time.Second).Seconds()))
		if r.Steps[end-age].Seconds == 0 || r.Steps[origin].Seconds != 0 {
			t.Errorf("age %d s: %v; the oldest step: %v", age, r.Steps[end-age], r.Steps[origin])
		}
	}
}

// Sparse files fill every folder beyond MaxBytes.
func TestSizeAndSeriesAreBounded(t *testing.T) {
	dir := t.TempDir()
	s := Open(dir)
	for _, l := range []*segmentLog{&s.capacity, &s.tiers[0].log, &s.tiers[1].log, &s.tiers[2].log} {
		must(t, os.MkdirAll(l.dir, 0o700))
		for i := range int64(6) {
			path := l.path(segment{serial: i, start: i * day})
			must(t, os.WriteFile(path, nil, 0o600))
			must(t, os.Truncate(path, l.maxBytes/4))
		}
	}
	many := Series{Total: {Reads: 1}}
	for i := range MaxSeries {
		many[fmt.Sprint(i)] = Counts{Reads: 1}
	}
	must(t, s.Add(time.Unix(origin, 0), time.Minute, many))
	addMinutes(t, s, origin+hour, 1)
	must(t, s.AddUsage(time.Unix(origin, 0), nil))
	files, _ := filepath.Glob(dir + "/*/*")
	var total int64
	for _, path := range files {
		info, err := os.Stat(path)
		must(t, err)
		total += info.Size()
	}
	sums := s.Query(Query{From: origin, Until: origin + 1, Step: hour}).Sums
	if total > MaxBytes || total < MaxBytes/2 || len(sums) != MaxSeries || sums[Total][Reads] != 1 {
		t.Errorf("%d bytes, %d series, total %v", total, len(sums), sums[Total])
	}
}

func TestGrowth(t *testing.T) {
	for name, c := range map[string]struct {
		used func(hour int64) int64
		want int64
	}{
		"steady":          {func(h int64) int64 { return 10 * h }, 240},
		"one import":      {func(h int64) int64 { return h / 40 * 1e6 }, 0},
		"daily snapshots": {func(h int64) int64 { return h % 24 * 1e3 }, 0},
		"one deletion":    {func(h int64) int64 { return 1e6 + h - h/40*1e5 }, 24},
	} {
		u := UsageByHour{}
		for h := range int64(73) {
			if _, known := u.GrowthPerDay(); known {
				t.Fatalf("a forecast after %d hours", h)
			}
			u[h*hour] = Usage{Used: c.used(h)}
		}
		if got, known := u.GrowthPerDay(); got != c.want || !known {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

func FuzzSegment(f *testing.F) {
	valid := encodeFrame(map[string]int{}, origin, 60, map[string]values{"a": {1}})
	f.Add(valid)
	f.Add(append(gapMarker(), valid...))
	f.Add(valid[headerBytes:])
	f.Fuzz(func(t *testing.T, data []byte) {
		c := decodeSegment(data)
		if len(decodeSegment(data[:c.length]).frames) != len(c.frames) {
			t.Error("cutting off the damage loses frames")
		}
		if len(data) >= fixedBytes {
			c.addFrame(data) // as if its checksum were right
		}
		(&Result{Steps: map[int64]Step{}, Sums: Series{}}).addSegment(Query{}, c)
	})
}
