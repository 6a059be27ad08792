package display

import (
	"fmt"
	"strconv"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// ExtentsCell returns the number of an image's extents if it is known, with advice if they are too many.
func ExtentsCell(i *api.Image) string {
	switch {
	case i.Extents == 0:
		return ""
	case i.Crowded:
		return fmt.Sprintf("%d, which slows its I/O: lunarctl volume repair %s --no-check --defragment %s",
			i.Extents, i.Volume, terminal.ShellWord(i.Name()))
	}
	return strconv.Itoa(i.Extents)
}

// Defragmented says what defragmenting an image has done and cost, and what is left.
func Defragmented(d api.Defragmented) string {
	text := fmt.Sprintf("%s: %d extents, was %d; %s moved", d.Image, d.After, d.Before, SizeCell(d.Moved))
	if d.Taken > 0 {
		text += fmt.Sprintf(", which used %s of the volume's space", api.RoundSize(d.Taken))
	}
	if d.Crowded {
		text += fmt.Sprintf("; --unshare merges more extents, and uses %s", api.RoundSize(d.WouldTake))
	}
	return text
}
