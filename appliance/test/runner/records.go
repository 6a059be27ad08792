package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"lunar/appliance/test/tiers"
	"lunar/internal/durable"
)

// minimumSeconds is the least that the table's estimate of a step can be, since a single test must be built too.
const minimumSeconds = 60

// partRecord is what `make full` remembers of a part. Its maps have the keys of checkKeys.
type partRecord struct {
	Passes  map[string]testPass
	Failure *partFailure `json:",omitempty"`
	// Seconds and ReducedSeconds divide the measured durations among the tests.
	Seconds, ReducedSeconds map[string]float64
}

// testPass says on which commit and with which settings a test has passed.
type testPass struct {
	Commit, Settings string
}

// partFailure stays until its tests have passed with the same seed and the same number of runs.
type partFailure struct {
	Commit, Seed string
	Reduced      bool
	Tests        []string
}

func testKey(folder, name string) string { return folder + " " + name }

// checkKeys returns a key for each test of a step. A part without Go tests has the one key "".
func checkKeys(s tiers.Step) (keys []string) {
	if len(s.Run) == 0 {
		return []string{""}
	}
	for _, t := range s.Run {
		keys = append(keys, testKey(t.Folder, t.Name))
	}
	return keys
}

// settingsDigest changes with all that the table says about how a part runs.
func settingsDigest(p tiers.Part) string {
	p.Seconds, p.About = 0, ""
	return fmt.Sprintf("%.6x", sha256.Sum256(fmt.Appendf(nil, "%+v", p)))
}

func (r *partRecord) durations(p *tiers.Part) map[string]float64 {
	if p.Reduced {
		return r.ReducedSeconds
	}
	return r.Seconds
}

// setDuration divides the duration of a step among its tests, in the ratio of the times that they report.
func (r *partRecord) setDuration(s tiers.Step, took time.Duration, results []*testResult) {
	const leastWeight = 0.01
	weights := map[string]float64{}
	for _, result := range results {
		weights[testKey(result.folder, result.name)] = result.took.Seconds()
	}
	var total float64
	for _, key := range checkKeys(s) {
		total += max(weights[key], leastWeight)
	}
	for _, key := range checkKeys(s) {
		r.durations(s.Part)[key] = took.Seconds() * max(weights[key], leastWeight) / total
	}
}

// recordStore keeps a file for each part in a folder that clones share.
type recordStore struct {
	folder string
	parts  map[string]*partRecord
	whole  map[string]tiers.Step // each part as the table has it
}

func loadRecords(folder string, steps tiers.Plan) (*recordStore, error) {
	store := &recordStore{folder: folder, parts: map[string]*partRecord{}, whole: map[string]tiers.Step{}}
	for _, s := range steps {
		record := &partRecord{
			Passes: map[string]testPass{}, Seconds: map[string]float64{}, ReducedSeconds: map[string]float64{},
		}
		text, err := os.ReadFile(store.file(s.Name))
		if err == nil {
			err = json.Unmarshal(text, record)
		}
		if err == nil && (record.Passes == nil || record.Seconds == nil || record.ReducedSeconds == nil) {
			err = errors.New("the record is incomplete")
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%s cannot be read; remove it: %w", store.file(s.Name), err)
		}
		store.parts[s.Name] = record
		store.whole[s.Name] = s
	}
	return store, nil
}

func (st *recordStore) file(part string) string { return filepath.Join(st.folder, part+".json") }

func (st *recordStore) save(part string) error { return st.write(st.file(part), st.parts[part]) }

func (st *recordStore) write(file string, record any) error {
	text, err := json.MarshalIndent(record, "", "\t")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(st.folder, 0o750); err != nil {
		return err
	}
	return durable.ReplaceFile(file, append(text, '\n'), 0o644)
}

// firstEstimates holds the durations that were known when the first run since Base began.
type firstEstimates struct {
	Base  string
	Parts map[string]*partRecord
}

// asFirstPlanned returns the store with the durations that the first run since base has planned with. A repetition
// would otherwise fill the time that faster parts have saved with further parts, and so not end with the correction.
// If this is that first run, or restart is set, the present durations count, and are kept unless planOnly is set.
func (st *recordStore) asFirstPlanned(base string, restart, planOnly bool) (*recordStore, error) {
	var first firstEstimates
	file := filepath.Join(st.folder, "first.estimates")
	text, err := os.ReadFile(file)
	if err == nil && json.Unmarshal(text, &first) == nil && first.Base == base && !restart {
		for name, record := range st.parts {
			first.Parts[name] = cmp.Or(first.Parts[name], record)
		}
		return &recordStore{parts: first.Parts, whole: st.whole}, nil
	}
	if planOnly {
		return st, nil
	}
	err = st.write(file, firstEstimates{Base: base, Parts: st.parts})
	return st, err
}

// estimate returns the seconds that a step takes. A test without a measurement gets an equal share of the table's.
func (st *recordStore) estimate(s tiers.Step) int {
	durations := st.parts[s.Name].durations(s.Part)
	share := float64(s.Seconds) / float64(max(len(st.whole[s.Name].Run), 1))
	var measured, guessed float64
	for _, key := range checkKeys(s) {
		if seconds, ok := durations[key]; ok {
			measured += seconds
		} else {
			guessed += share
		}
	}
	if measured == 0 {
		guessed = max(guessed, float64(min(s.Seconds, minimumSeconds)))
	}
	return max(int(measured+guessed+0.5), 1)
}

// isMeasured reports whether every test of the step has a measured duration.
func (st *recordStore) isMeasured(s tiers.Step) bool {
	for _, key := range checkKeys(s) {
		if _, ok := st.parts[s.Name].durations(s.Part)[key]; !ok {
			return false
		}
	}
	return true
}

// failedSteps returns the tests that have failed and not passed since, with the settings of the failure.
func (st *recordStore) failedSteps(steps tiers.Plan) (failed tiers.Plan) {
	for _, s := range steps {
		failure := st.parts[s.Name].Failure
		if failure == nil {
			continue
		}
		if failure.Reduced {
			s = s.Reduce()
		}
		tests := s.Only(func(t *tiers.Test) bool { return slices.Contains(failure.Tests, testKey(t.Folder, t.Name)) })
		if len(tests.Run) == len(failure.Tests) { // otherwise a test was renamed, and the whole part repeats
			s = tests
		}
		failed = append(failed, s)
	}
	return failed
}
