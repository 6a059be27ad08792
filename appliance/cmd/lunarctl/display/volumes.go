package display

import (
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/volumesetting"
)

// VolumeFields returns the names and values of a volume's properties, in turns.
func VolumeFields(detail *api.VolumeDetail, space api.VolumeSpace, snapshots *api.SnapshotSpace) []string {
	v := &detail.Volume
	return slices.Concat([]string{"Volume", v.Name}, diskFields(v), []string{"File system", v.FileSystem,
		"Size", SizeCell(v.Size), "Free", SizeCell(v.Free), "Provisioned", promisedCell(space),
		"Snapshots", SnapshotSummary(snapshots), "Can grow by", growableCell(v)}, volumesetting.Lines(detail),
		[]string{"Coordinator", v.Coordinator, "Epoch", fmt.Sprint(v.Epoch), "Fencing", v.Fencing,
			"Added", TimeCell(v.Created)})
}

// VolumeTables prints why nodes are in their states, whose the snapshots are, and one row per node.
func (screen Screen) VolumeTables(v *api.VolumeDetail, snapshots *api.SnapshotSpace) error {
	screen.explainReasons(v)
	if snapshots.Snapshots > 0 {
		_, _ = fmt.Fprintln(screen.Out)
		if err := screen.SnapshotOwners(snapshots); err != nil {
			return err
		}
	}
	_, _ = fmt.Fprintln(screen.Out)
	header := "NODE STATE REASON DIRECT-READ DIRECT-WRITE REDIRECTED-READ REDIRECTED-WRITE METADATA"
	multipath := slices.ContainsFunc(v.Nodes, func(n api.VolumeNode) bool { return n.Paths.Total > 1 })
	if multipath {
		header += " PATHS"
	}
	header += " CACHED-READ CACHE-MEMORY"
	return printRows(screen, v.Nodes, header, func(n *api.VolumeNode) []string {
		row := []string{n.Node, string(n.State), n.Reason, countCell(n.DirectRead), countCell(n.DirectWrite),
			countCell(n.RedirectedRead), countCell(n.RedirectedWrite), countCell(n.Metadata)}
		if multipath {
			row = append(row, n.Paths.String())
		}
		return append(row, countCell(n.CachedRead), cacheMemoryCell(n.ReadCache))
	})
}

func cacheMemoryCell(s *api.ReadCacheStatus) string {
	if s == nil || s.Limit == 0 {
		return ""
	}
	return api.RoundSize(s.Memory) + "/" + api.RoundSize(s.Limit)
}

// Ejected says what has become of a volume that was as v, and what waits for it.
func Ejected(name string, v *api.Volume, waiting []string) Text {
	text := Sprintf("%s is ejected", name)
	if v.Mirror != nil {
		text += mountCommands(v)
	} else if v.Device != "" && v.State != api.StateAbsent && len(v.Alarms) == 0 {
		// Only a device that the node had open, without an alarm, is known to hold the volume.
		// mount needs the type if the device has stale signatures
		text += Sprintf("; its device can be mounted on any Linux system: mount -t %s %s /mnt", v.FileSystem, v.Device)
	}
	if len(waiting) > 0 {
		text += Sprintf("\ninactive until the volume is added again: %s", strings.Join(waiting, ", "))
	}
	return text
}

func promisedCell(s api.VolumeSpace) string {
	if s.Size == 0 {
		return ""
	}
	text := fmt.Sprintf("%s to images, %.0f%% of the size",
		api.RoundSize(s.Promised), 100*float64(s.Promised)/float64(s.Size))
	if s.Overcommitted() {
		text += ": overcommitted by " + api.RoundSize(s.Promised-s.Size)
	}
	if s.SnapshotReserve > 0 {
		text += "; " + api.RoundSize(s.SnapshotReserve) + " reserved for snapshots of thick images"
	}
	return text
}

func growableCell(v *api.Volume) string {
	if v.Growable == 0 {
		return ""
	}
	return fmt.Sprintf("%s: lunarctl volume grow %s", api.RoundSize(v.Growable), v.Name)
}

// explainReasons prints the meaning of each distinct reason in the nodes' states.
func (screen Screen) explainReasons(v *api.VolumeDetail) {
	printed := map[string]bool{}
	for i := range v.Nodes {
		for _, cause := range v.Nodes[i].Causes {
			if printed[cause.What] {
				continue
			}
			printed[cause.What] = true
			_, _ = Fprintf(screen.Out, "\n%s on %s: %s\n", v.Nodes[i].State, v.Nodes[i].Node, cause.What)
			if cause.Advice != "" {
				_, _ = Fprintf(screen.Out, "  %s\n", strings.ReplaceAll(cause.Advice, "VOLUME", v.Name))
			}
		}
	}
}

// Replaced says what has become of a volume with another disk, and what is left to do.
func Replaced(v *api.ReplacedVolume) Text {
	text := Sprintf("%s is on %s now", v.Name, v.Device)
	if v.Blank {
		text += ", and empty: `lunarctl backup restore` restores its images and their LUNs"
	}
	for _, name := range v.Paused {
		text += Sprintf("\nschedule %s is paused, so that no good backup expires; once the images are correct: "+
			"lunarctl schedule resume %s", name, name)
	}
	return text
}

// NoteLines returns each note on a line of its own, to follow a line of output.
func NoteLines(notes []string) (text Text) {
	for _, note := range notes {
		text += Sprintf("\n%s", note)
	}
	return text
}

func countCell(n api.Count) string { return fmt.Sprintf("%d/%s", n.IOs, api.RoundSize(int64(n.Bytes))) }
