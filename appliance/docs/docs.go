// Package docs embeds the manual, so that the console can serve it offline.
package docs

import "embed"

// Files has the guide, the reference and their pictures.
//
//go:embed *.md *.svg reference/*.md web/*.png
var Files embed.FS
