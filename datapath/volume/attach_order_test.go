package volume

import (
	"slices"
	"testing"
)

func TestImagesWithWaitingIOAreAttachedFirst(t *testing.T) {
	images := make([]*Image, 200)
	for i := range images {
		images[i] = &Image{}
	}
	early, late := images[150], images[199]
	queue := attachQueue{images: slices.Clone(images)}
	early.waiting.Add(1)
	position := map[*Image]int{}
	for i := range images {
		position[queue.next()] = i
		late.waiting.Store(1)
	}
	if len(position) != len(images) || position[early] != 0 || position[late] > maxParallelAttach {
		t.Errorf("%d images; those with I/O at %d and %d", len(position), position[early], position[late])
	}
}
