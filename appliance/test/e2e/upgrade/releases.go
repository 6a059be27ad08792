package upgrade

import (
	_ "embed" // for releases.txt
	"fmt"
	"strings"
)

//go:embed releases.txt
var releaseLines string

// Release is a line of releases.txt.
type Release struct {
	Commit     string
	Version    string
	DataFormat int
}

// Releases returns the releases whose stored data this tree must open, oldest first.
func Releases() []Release {
	var all []Release
	for line := range strings.Lines(releaseLines) {
		var r Release
		if _, err := fmt.Sscanln(line, &r.Commit, &r.Version, &r.DataFormat); err != nil {
			panic(fmt.Sprintf("releases.txt: %q: %v", line, err))
		}
		all = append(all, r)
	}
	return all
}

// Previous returns the only release whose nodes share a cluster with those of this tree.
func Previous() Release {
	all := Releases()
	return all[len(all)-1]
}
