package diskfile

import (
	"fmt"
	"regexp"

	"lunar/appliance/api"
)

// A large file of an OVF package comes in chunks: NAME.000000000, NAME.000000001 (DSP0243, "File references").
// A larger number, such as a date, is no chunk's.
var chunkPattern = regexp.MustCompile(`^(.+)\.(0{5}\d{4})$`)

// maxParts bounds the chunks of a file, the extents of a descriptor and the members of an archive.
const maxParts = 4096

func chunkName(base string, i int) string { return fmt.Sprintf("%s.%09d", base, i) }

func isLaterChunk(name string) bool {
	parts := chunkPattern.FindStringSubmatch(name)
	return len(parts) > 0 && name != chunkName(parts[1], 0)
}

// joinChunks returns the file that begins with the chunk first, and its chunks. Whether the last ones are
// missing only the file's format can tell.
func joinChunks(first *fileContent, open siblingOpener) (*fileContent, []*fileContent, error) {
	base := chunkPattern.FindStringSubmatch(first.base)[1]
	if isLaterChunk(first.base) {
		return nil, nil, api.Errorf(api.Invalid, "%s is not the first chunk of a file", first.name).
			WithHint("import %s: the other chunks are read from the same folder", chunkName(base, 0))
	}
	whole, chunks := &fileContent{base: base}, []*fileContent{}
	for next := first; next != nil; {
		if n := len(chunks); n > 0 && (chunks[n-1].size != first.size || next.size > first.size) {
			return nil, nil, api.Errorf(api.Failed, "the chunks of %s differ in size: a chunk before %s is truncated",
				base, next.name).
				WithHint("copy that chunk again; nothing was imported")
		}
		if chunks = append(chunks, next); len(chunks) > maxParts {
			return nil, nil, api.Errorf(api.Invalid, "%s has more than %d chunks", base, maxParts).
				WithHint("join them with cat")
		}
		whole.place(whole.size, next, 0, next.size)
		var err error
		if next, err = open(chunkName(base, len(chunks))); err != nil {
			return nil, nil, err
		}
	}
	if later, err := open(chunkName(base, len(chunks)+1)); err != nil || later != nil {
		return nil, nil, missingChunkError(chunkName(base, len(chunks)))
	}
	whole.name = fmt.Sprintf("%s (joined up to the chunk %s)", base, chunkName("", len(chunks)-1))
	return whole, chunks, nil
}

func missingChunkError(name string) error {
	return api.Errorf(api.NotFound, "the chunk %s is missing", name).
		WithHint("put it in the same folder as the other chunks")
}

// pieceEnding matches the first file that split, 7-Zip and their kin make of a large one.
var pieceEnding = regexp.MustCompile(`(?i)[._-](0{1,3}[01]|aaa?|part-?(0*[01]|aa))$`)

// adviseJoining replaces the advice for a file that is refused, if its name says that it is a piece.
func adviseJoining(base string, e *api.Error) {
	switch {
	case chunkPattern.MatchString(base) && e.Hint == copyAgainHint:
		e.Hint = "put all its chunks in the same folder, or copy the last chunk again; nothing was imported"
	case pieceEnding.MatchString(base) && (e.Hint == copyAgainHint || e.Hint == cutRawHint):
		e.Hint = "its name indicates the first piece of a split file: join all pieces with cat, and import the result"
	}
}
