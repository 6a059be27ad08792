package display

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// Waiting prints hooks and schedules for approval. Their text comes from elsewhere, so it is quoted, and never
// shortened as in a table.
func Waiting(out io.Writer, w *api.WaitingSetup) error {
	var text strings.Builder
	for _, h := range w.Hooks {
		_, _ = Fprintf(&text, "Hook of %q: %s\n", h.Image, settings(h, "image", "limit_ns"))
	}
	for i := range w.Schedules {
		s := &w.Schedules[i]
		paused := map[bool]string{true: "paused, "}[s.State == api.SchedulePaused]
		_, _ = Fprintf(&text, "Schedule %q: %s%s\n", s.Name, paused, settings(s.ScheduleSpec, "name"))
	}
	for i := range w.Tokens {
		t := &w.Tokens[i]
		_, _ = Fprintf(&text, "Token %q: %s\n", t.Name, settings(t, "name"))
	}
	_, err := io.WriteString(out, text.String())
	return err
}

// settings lists all fields of a value's JSON that are set, so that no later one is approved unseen.
func settings(value any, except ...string) string {
	var fields map[string]any
	data, _ := json.Marshal(value) // it was read from JSON
	_ = json.Unmarshal(data, &fields)
	var out []string
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		switch v := fields[key]; {
		case slices.Contains(except, key):
		case v == true:
			out = append(out, key)
		default:
			out = append(out, key+" "+strconv.Quote(plainValue(v)))
		}
	}
	return strings.Join(out, ", ")
}

func plainValue(v any) string {
	list, ok := v.([]any)
	if !ok {
		return fmt.Sprint(v)
	}
	return strings.TrimSuffix(fmt.Sprintln(list...), "\n")
}

// RestorePlan prints the images, LUNs, hooks and schedules of a volume's restore.
func (screen Screen) RestorePlan(r *api.VolumeRestore) error {
	_, _ = fmt.Fprintln(screen.Out)
	err := screen.Table("IMAGE SIZE KIND NAA POINT", Rows(r.Images, func(im *api.RestoredImage) []string {
		kind := map[bool]string{false: "thin", true: "thick"}[im.Thick]
		if im.Kept {
			kind += ", restored already"
		}
		point := im.Point
		if im.Folder != "" {
			point += " in " + im.Folder
		}
		return []string{im.Image, api.RoundSize(im.Size), kind, im.NAA, point}
	}))
	var luns [][]string
	for i := range r.Targets {
		t := &r.Targets[i]
		for _, l := range t.LUNs {
			luns = append(luns, []string{t.Name, fmt.Sprint(l.Number), l.Image, accessCell(t)})
		}
	}
	if err == nil && len(luns) > 0 {
		_, _ = fmt.Fprintln(screen.Out)
		err = screen.Table("TARGET LUN IMAGE ACCESS", luns)
	}
	if err != nil || r.Waiting.Digest == "" {
		return err
	}
	_, _ = fmt.Fprintln(screen.Out)
	return Waiting(screen.Out, &r.Waiting)
}

func accessCell(t *api.RestoredTarget) string {
	cell := "all initiators"
	if t.Restricted {
		cell = fmt.Sprint(len(t.Allow), " allowed")
	}
	if t.CHAP != nil {
		cell += ", CHAP"
	}
	if t.Closed {
		cell += ", closed"
	}
	if t.Exists {
		cell += " (as it is)"
	}
	return cell
}
