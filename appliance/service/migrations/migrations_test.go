package migrations

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/problemkind"
)

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

var (
	must  = etcdtest.Must
	quiet = slog.New(slog.DiscardHandler)
)

const slowAlert = `"key":"schedule/N","health":"warning",` +
	`"advice":"run it less often: lunarctl schedule set N --when TIMES"`

// oldForms has a record in each old form, and what becomes of it. The field "later" stands for unknown fields.
var oldForms = []struct{ key, old, current string }{
	{store.ScheduleKeys + "marked", `{"when":"needs a later release: 02:30","later":18446744073709551615}`,
		`{"when":"02:30","later":18446744073709551615}`},
	{store.ScheduleKeys + "counts", `{"when":"02:30","keep":"24 hours, 2 weeks"}`,
		`{"when":"02:30","keep":"24 hourly, 2 weekly"}`},
	{store.WaitingKeys + "v", `{"schedules":[{"when":"needs a later release: daily","keep":"1 day","later":1}]}`,
		`{"schedules":[{"when":"daily","keep":"1 daily","later":1}]}`},
	{store.RaisedAlertKeys + "schedule/N", `{` + slowAlert + `}`, `{` + slowAlert + `,"kind":"schedule-slow"}`},
	{store.AlertJournalKey, `{"active":[{` + slowAlert + `}],"changes":[{"key":"unknown/N"}]}`,
		fmt.Sprintf(`{"active":[{%s,"kind":"schedule-slow","page":%q,"impact":%q}],"changes":[{"key":"unknown/N","page":%q}]}`,
			slowAlert, api.PageBackups, problemkind.ScheduleSlow.Newf(problemkind.Subject{}, "").Impact, api.PageCluster)},
}

func put(t *testing.T, kv *store.KV, key, value string) {
	t.Helper()
	_, err := kv.Etcd.Put(t.Context(), key, value)
	must(t, err)
}

func get(t *testing.T, kv *store.KV, key string) string {
	t.Helper()
	resp, err := kv.Etcd.Get(t.Context(), key)
	must(t, err)
	if len(resp.Kvs) == 0 {
		t.Fatalf("%s is gone", key)
	}
	return string(resp.Kvs[0].Value)
}

func revision(t *testing.T, kv *store.KV) int64 {
	t.Helper()
	_, now, err := kv.Exists(t.Context(), store.FormatKey)
	must(t, err)
	return now
}

func run(t *testing.T, kv *store.KV, format, want int) {
	t.Helper()
	if stored, err := Run(t.Context(), kv, format, quiet); err != nil || stored != want {
		t.Fatalf("format %d, %v; want %d", stored, err, want)
	}
	if stored, err := kv.StoredFormat(t.Context()); err != nil || stored != want {
		t.Fatalf("stored format %d, %v; want %d", stored, err, want)
	}
}

func putOldForms(t *testing.T, kv *store.KV) {
	t.Helper()
	for _, f := range oldForms {
		put(t, kv, f.key, f.old)
	}
}

func parse(text string) (o store.Object) {
	dec := json.NewDecoder(strings.NewReader(text))
	dec.UseNumber()
	_ = dec.Decode(&o)
	return o
}

func wantCurrentForms(t *testing.T, kv *store.KV) {
	t.Helper()
	for _, f := range oldForms {
		if got := get(t, kv, f.key); !reflect.DeepEqual(parse(got), parse(f.current)) {
			t.Fatalf("%s is %s, want %s", f.key, got, f.current)
		}
	}
}

func TestListEndsAtTheCurrentFormat(t *testing.T) {
	byFormat := func(a, b migration) int { return cmp.Compare(a.format, b.format) }
	if !slices.IsSortedFunc(all, byFormat) || all[len(all)-1].format != store.Format {
		t.Errorf("the migrations must be in order, and the last must lead to format %d", store.Format)
	}
}

func TestOldFormsAreConvertedOnce(t *testing.T) {
	t.Parallel()
	kv := etcdtest.Start(t)
	putOldForms(t, kv)
	run(t, kv, store.Format, store.Format)
	wantCurrentForms(t, kv)
	put(t, kv, store.ScheduleKeys+"age", `{"when":"02:30", "keep":"within 2w, 2 weekly"}`)
	put(t, kv, store.ScheduleKeys+"words", `{"when":"02:30", "keep":"keep-daily=7"}`)
	before := revision(t, kv)
	run(t, kv, store.Format, store.Format)
	if now := revision(t, kv); now != before {
		t.Errorf("a current database got %d writes", now-before)
	}
}

// Until 0.10: a 0.8 node writes its forms during a rolling upgrade, and after a downgrade.
func TestFormsThatFormat4WritesAgain(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	db := records.NewCatalog(kv)
	upgraded := records.Member{Features: api.Features()}
	mixed := FormatOf([]records.Member{upgraded, {Features: []string{api.FeatureTOTP}}})
	run(t, kv, mixed, 4)
	putOldForms(t, kv)
	if s, err := db.ScheduleStore().Get(ctx, "marked"); err != nil || s.When != "02:30" {
		t.Errorf("%+v, %v", s, err)
	}
	put(t, kv, store.WebUserKeys+"ada", `{"hash":"totp:h","totp":{"lastStep":7}}`)
	put(t, kv, store.WebUserKeys+"bob", `{"hash":"totp:h"}`)
	for _, name := range []string{"ada", "bob"} {
		if u, err := db.WebUser(ctx, name); err != nil || u.Hash != "h" || !u.HasTOTP() {
			t.Errorf("%+v, %v", u, err)
		}
	}
	must(t, db.SetWebUserHash(ctx, "bob", "new"))
	if stored := parse(get(t, kv, store.WebUserKeys+"bob")); stored["hash"] != "totp:new" || stored["totp"] == nil {
		t.Errorf("after a change of the password: %v", stored)
	}
	for _, format := range []int{FormatOf([]records.Member{upgraded}), mixed} {
		putOldForms(t, kv)
		run(t, kv, format, store.Format)
		wantCurrentForms(t, kv)
	}
}

// A power cut or a lost quorum loses a request or its response. The number must not rise before the last record.
func TestInterruptionAtEveryStep(t *testing.T) {
	t.Parallel()
	kv, left, errCut := etcdtest.Start(t), 0, errors.New("cut")
	etcdtest.Interrupt(kv, func() error {
		if left--; left == 0 {
			return errCut
		}
		return nil
	})
	for step := 1; step <= 2*(len(oldForms)+1); step++ {
		_, err := kv.Etcd.Delete(t.Context(), store.FormatKey)
		must(t, err)
		putOldForms(t, kv)
		left = step
		_, err = Run(t.Context(), kv, store.Format, quiet)
		etcdtest.WantErr(t, err, errCut)
		if stored, _ := kv.StoredFormat(t.Context()); stored != 0 {
			wantCurrentForms(t, kv)
		}
		run(t, kv, store.Format, store.Format)
		wantCurrentForms(t, kv)
	}
}

// A transaction of etcd holds at most 128 operations. Each record is written once, whichever node comes first.
func TestNodesMigrateManyRecordsAtOnce(t *testing.T) {
	t.Parallel()
	const many = 10 * 128
	kv := etcdtest.Start(t)
	putOldForms(t, kv)
	for i := range many {
		put(t, kv, fmt.Sprint(store.ScheduleKeys, i), `{"when":"needs a later release: daily"}`)
	}
	before := revision(t, kv)
	var nodes sync.WaitGroup
	for _, format := range []int{4, store.Format} {
		nodes.Go(func() {
			if _, err := Run(t.Context(), &store.KV{Etcd: kv.Etcd}, format, quiet); err != nil {
				t.Error(err)
			}
		})
	}
	nodes.Wait()
	wantCurrentForms(t, kv)
	for i := range many {
		if got := get(t, kv, fmt.Sprint(store.ScheduleKeys, i)); got != `{"when":"daily"}` {
			t.Fatal(got)
		}
	}
	stored, err := kv.StoredFormat(t.Context())
	if writes := int(revision(t, kv) - before); err != nil || stored != store.Format || writes > many+len(oldForms)+2 {
		t.Errorf("format %d after %d writes, %v", stored, writes, err)
	}
}

func TestNewerOrUnknownFormatIsRefused(t *testing.T) {
	t.Parallel()
	kv := etcdtest.Start(t)
	putOldForms(t, kv)
	for value, want := range map[string]error{
		fmt.Sprintf(`{"format":%d}`, store.Format+1): store.ErrNewerFormat, `{"format":"`: store.ErrDamaged,
	} {
		put(t, kv, store.FormatKey, value)
		before := revision(t, kv)
		_, err := Run(t.Context(), kv, store.Format, quiet)
		etcdtest.WantErr(t, err, want)
		if revision(t, kv) != before || !strings.Contains(err.Error(), "lunarctl cluster restore") {
			t.Errorf("%d writes, %v", revision(t, kv)-before, err)
		}
	}
}

func TestUnreadableRecordsAreKept(t *testing.T) {
	t.Parallel()
	kv := etcdtest.Start(t)
	logged := map[string]string{
		store.VolumeHistoryKeys + "0": `{"last":{"epoch":"x"}}`,
		store.ScheduleKeys + "0":      `{"when":"` + scheduleMark + strings.Repeat("x", store.MaxRecordSize) + `"}`,
	}
	for _, prefix := range []string{store.VolumeHistoryKeys, store.RaisedAlertKeys, store.ScheduleKeys} {
		for i, value := range []string{``, `null`, `[]`, `{"when":"needs a later release: `} {
			logged[fmt.Sprint(prefix, "0-", i)] = value
		}
	}
	for key, value := range logged {
		put(t, kv, key, value)
	}
	const odd = `{"when":5, "keep":"2 fortnights"}`
	put(t, kv, store.ScheduleKeys+"odd", odd)
	putOldForms(t, kv)
	var log strings.Builder
	_, err := Run(t.Context(), kv, store.Format, slog.New(slog.NewTextHandler(&log, nil)))
	must(t, err)
	wantCurrentForms(t, kv)
	for key, value := range logged {
		if get(t, kv, key) != value || !strings.Contains(log.String(), "record "+key+":") {
			t.Errorf("%s was changed, or is not in the log", key)
		}
	}
	if got := get(t, kv, store.ScheduleKeys+"odd"); got != odd {
		t.Error(got)
	}
}

// A volume that 0.6 has ejected returns with an unused epoch, and without the settings in its outdated history.
func TestVolumeEjectedWithoutAHistory(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	db := records.NewCatalog(kv)
	settings := records.VolumeSettings{AutoGrow: true, AllocationUnit: 1 << 20, SnapshotFormat: "x", DefragmentRate: 1}
	stays, err := db.AddVolume(ctx, records.Volume{Name: "S", WWID: "s", VolumeSettings: settings})
	must(t, err)
	v, err := db.AddVolume(ctx, records.Volume{
		Name: "V", WWID: "w", VolumeSettings: settings, Redirected: []string{"n"}, DamageFound: true, Repaired: true,
		Images: map[string]records.ImageSettings{"a": {BackupExempt: true}}, FolderLimits: map[string]records.IOLimit{"f": {}},
		UnfinishedBackups: []records.UnfinishedBackup{{}},
	})
	must(t, err)
	for range 5 {
		v, err = db.UpdateVolume(ctx, v.ID, func(v *records.Volume) error { v.Epoch++; return nil })
		must(t, err)
	}
	for _, key := range []string{store.VolumeKeys + v.ID, store.VolumeNameKeys + "V", store.WWIDKeys + "w"} {
		_, err := kv.Etcd.Delete(ctx, key)
		must(t, err)
	}
	run(t, kv, store.Format, store.Format)
	back, err := db.AddVolume(ctx, records.Volume{ID: v.ID, Name: "V", WWID: "w"})
	must(t, err)
	want := records.Volume{ID: v.ID, Name: "V", WWID: "w", Epoch: back.Epoch, Created: back.Created}
	if back.Epoch <= v.Epoch || !reflect.DeepEqual(back, want) {
		t.Errorf("%+v after epoch %d", back, v.Epoch)
	}
	if h, err := db.VolumeHistory(ctx, stays.ID); err != nil || !h.Ejected.IsZero() || h.Last.VolumeSettings != settings {
		t.Errorf("%+v, %v", h, err)
	}
}

// FuzzConversions checks that no record crashes a conversion, and that a second conversion changes nothing.
func FuzzConversions(f *testing.F) {
	for _, form := range oldForms {
		f.Add(form.old)
	}
	const doubleMark = scheduleMark + scheduleMark // no release writes that
	f.Fuzz(func(t *testing.T, stored string) {
		for _, m := range all {
			r := record{Value: parse(stored)}
			if r.Value == nil || m.prefix == store.VolumeHistoryKeys || strings.Contains(fmt.Sprint(r.Value), doubleMark) {
				continue
			}
			policy, keepErr := retention.ParseAsCounts(text(r.Value, "keep"))
			must(t, m.convert(t.Context(), nil, r))
			once := fmt.Sprint(r.Value)
			must(t, m.convert(t.Context(), nil, r))
			if twice := fmt.Sprint(r.Value); twice != once {
				t.Errorf("%s, and then %s", once, twice)
			}
			if now, _ := retention.Parse(text(r.Value, "keep")); m.prefix == store.ScheduleKeys && keepErr == nil && now != policy {
				t.Errorf("the retention %v has become %v", policy, now)
			}
		}
	})
}
