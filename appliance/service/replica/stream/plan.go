package stream

import (
	"fmt"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
)

// pieceAction is what the sender does with a range.
type pieceAction uint8

const (
	sendData    pieceAction = iota // the receiver has other data there
	sendNonzero                    // the receiver has zeroes there
	sendSums                       // the receiver has anything there
	sendZero                       // the image has a hole where the receiver has data
	sendHole                       // the image has a hole where the receiver has anything
)

func (a pieceAction) reads() bool { return a <= sendSums }

// zeroKind returns the frame that tells of zeroes in such a range.
func (a pieceAction) zeroKind() frameKind {
	if a == sendSums || a == sendHole {
		return holeFrame
	}
	return zeroFrame
}

// planPiece is a range of an image that may differ at the receiver.
type planPiece struct {
	action pieceAction
	image  int
	layout.Range
}

// The costs of pieces, as bytes of data. They keep the time for a batch even.
const (
	minPieceCost   = 8 << 10 // each is an I/O of its own
	discardPerCost = 1024
)

// bytesPerCost returns how many of the piece's bytes count as one.
func (p planPiece) bytesPerCost() int64 {
	if p.action.reads() {
		return 1
	}
	return discardPerCost
}

func (p planPiece) cost() int64 { return max(minPieceCost, p.Len/p.bytesPerCost()) }

// sendPlan is what remains to be cut into spans.
type sendPlan struct {
	row    *imageRow
	next   int64 // the position at which the next span begins
	pieces []planPiece
	cost   int64 // of the pieces
}

// newSendPlan plans all from a position on.
func newSendPlan(images []SourceImage, row *imageRow, from int64) (*sendPlan, error) {
	p := &sendPlan{row: row, next: from}
	for i, im := range images {
		if !areOrdered(im.Map.Data) || !areOrdered(im.Map.Changes) {
			return nil, fmt.Errorf("the map of image %q is not in order", im.Key)
		}
		whole := layout.Range{Len: row.size(i)}
		switch im.Basis {
		case Unknown:
			p.addChange(i, whole, im.Map.Data, sendSums, sendHole)
		case Empty:
			for _, d := range im.Map.Data {
				p.add(sendNonzero, i, d.Intersect(whole))
			}
		case Base, Similar:
			data := im.Map.Data
			for _, c := range im.Map.Changes {
				action, inHole := sendData, sendZero
				if c.New {
					action = sendNonzero
				} else if im.Basis == Similar {
					action, inHole = sendSums, sendHole
				}
				data = p.addChange(i, c.Intersect(whole), data, action, inHole)
			}
		default:
			return nil, fmt.Errorf("image %q has the unknown basis %d", im.Key, im.Basis)
		}
	}
	return p, nil
}

func areOrdered(ranges []coordinator.Change) bool {
	var end int64
	for _, r := range ranges {
		if r.Off < end || !isSectorRange(r.Off, r.Len, layout.MaxSize) {
			return false
		}
		end = r.End()
	}
	return true
}

// addChange splits r into data and holes. It returns the part of data that later ranges can meet.
func (p *sendPlan) addChange(image int, r layout.Range, data []coordinator.Change, inData, inHole pieceAction,
) []coordinator.Change {
	for off := r.Off; off < r.End(); {
		for len(data) > 0 && data[0].End() <= off {
			data = data[1:]
		}
		action, end := inHole, r.End()
		if len(data) > 0 && data[0].Off <= off {
			action, end = inData, min(end, data[0].End())
		} else if len(data) > 0 {
			end = min(end, data[0].Off)
		}
		p.add(action, image, layout.Range{Off: off, Len: end - off})
		off = end
	}
	return data
}

// add leaves out what lies before the checkpoint.
func (p *sendPlan) add(action pieceAction, image int, r layout.Range) {
	off := max(r.Off, p.next-p.row.start(image))
	if off < r.End() {
		piece := planPiece{action, image, layout.Range{Off: off, Len: r.End() - off}}
		p.pieces, p.cost = append(p.pieces, piece), p.cost+piece.cost()
	}
}

// cut takes the next span, with pieces that cost at most budget. That must be at least blockSize. The span is
// empty at the end.
func (p *sendPlan) cut(budget int64) (span layout.Range, pieces []planPiece) {
	for len(p.pieces) > 0 && p.pieces[0].cost() <= budget {
		budget, p.cost = budget-p.pieces[0].cost(), p.cost-p.pieces[0].cost()
		pieces, p.pieces = append(pieces, p.pieces[0]), p.pieces[1:]
	}
	end := p.row.end()
	if len(p.pieces) > 0 {
		rest := &p.pieces[0]
		// A cut between blocks makes the receiver copy no unit of its file system twice.
		if at := (rest.Off + budget*rest.bytesPerCost()) / blockSize * blockSize; at > rest.Off && at < rest.End() {
			pieces = append(pieces, planPiece{rest.action, rest.image, layout.Range{Off: rest.Off, Len: at - rest.Off}})
			p.cost -= rest.cost()
			rest.Range = layout.Range{Off: at, Len: rest.End() - at}
			p.cost += rest.cost()
		}
		end = p.row.start(rest.image) + rest.Off
	}
	span, p.next = layout.Range{Off: p.next, Len: end - p.next}, end
	return span, pieces
}

func bytesToRead(pieces []planPiece) (n int64) {
	for _, p := range pieces {
		if p.action.reads() {
			n += p.Len
		}
	}
	return n
}
