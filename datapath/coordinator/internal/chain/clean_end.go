package chain

import (
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	"lunar/datapath/protocol"
)

// summary is what a chain's folder stored at a clean end. A repair drops those attributes with a folder whose block is
// damaged. A chain without a summary cannot be validated: it may have been in lost+found while its image was written.
type summary struct {
	folderID protocol.ImageID
	storedSeal
}

// cleanEnd is the content of cleanEndFile: the generation, a line for each chain, and a checksum. Zeroes follow.
type cleanEnd struct {
	generation string
	chains     map[protocol.ImageID]summary
}

// maxCleanEnd bounds the size of cleanEndFile, and is enough for 400,000 chains.
const maxCleanEnd = 64 << 20

func (e cleanEnd) String() string {
	var text strings.Builder
	fmt.Fprintln(&text, e.generation)
	for _, id := range slices.Sorted(maps.Keys(e.chains)) {
		s := e.chains[id]
		fmt.Fprintf(&text, "%s,%s,%s,%s\n", chainName(id), chainName(s.folderID), s.record, s.status)
	}
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(text.String()))
	return text.String() + digestText(hash.Sum64())
}

func parseCleanEnd(content string) (e cleanEnd, ok bool) {
	text, _, _ := strings.Cut(content, "\x00")
	e.generation, _, _ = strings.Cut(text, "\n")
	e.chains = map[protocol.ImageID]summary{}
	for line := range strings.SplitSeq(text, "\n") {
		if fields := strings.Split(line, ","); len(fields) == 4 { // the comparison below finds any fault
			var s summary
			id, _ := parseChainName(fields[0])
			s.folderID, _ = parseChainName(fields[1])
			if s.record, ok = parseRecord(fields[2]); ok {
				s.status, _ = parseStatus(fields[3])
				e.chains[id] = s
			}
		}
	}
	return e, e.String() == text
}

// summarize returns the summaries for this mount's clean end. A chain that was not loaded is as the last mount left it,
// unless it has an overflow folder.
func (s *Store) summarize() map[protocol.ImageID]summary {
	all := map[protocol.ImageID]summary{}
	for id, last := range s.summaries {
		if s.Has(id) {
			all[id] = last
		}
	}
	for _, ch := range s.loadedChains() {
		ch.mu.Lock()
		all[ch.id] = summary{ch.folderID, storedSeal{ch.record, ch.status}}
		ch.mu.Unlock()
	}
	return all
}
