// Package effect lets a change tell the coordinator what has to follow it.
package effect

// Kind describes what a change did to the image's mapping.
type Kind uint8

// The effects.
const (
	None      Kind = iota // the layout is still valid
	Freed                 // blocks became a hole; needs a commit
	Shared                // all written blocks count as shared; none has moved
	Revoked               // the layout is still valid, but all write access has ended
	Remapped              // blocks or cached pages changed; needs a commit
	Committed             // like Remapped, but committed already
)
