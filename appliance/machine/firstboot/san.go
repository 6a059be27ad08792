package firstboot

import (
	"os"
	"path/filepath"
	"strings"
)

// SANPortals returns the portals of the applied setting SAN, from the run directory. Package san logs in to them.
func SANPortals(run string) []string {
	text, _ := os.ReadFile(filepath.Join(run, sanFile)) // the file exists only while the setting does
	return strings.Fields(string(text))
}
