package guest

import (
	"context"
	"fmt"

	"lunar/appliance/test/lab"
)

// volumeBytes is the size of the sparse file that backs the volume.
const volumeBytes = 4 << 30

// lunarTarget is our target: thin images on one XFS volume.
type lunarTarget struct {
	hostTarget
	node *lab.Lunard
}

// StartLunar starts lunard with a new volume and exports a thin image per size; the lab ends it.
func StartLunar(ctx context.Context, l *lab.Lab, sizes ...int64) (Target, error) {
	disk, err := l.Loop("volume.raw", volumeBytes)
	if err != nil {
		return nil, err
	}
	node, err := l.Lunard(ctx, lab.Config{})
	if err != nil {
		return nil, err
	}
	commands := []string{"volume add " + disk.Path + " --name Volume1 --format xfs",
		"target create --allow all " + targetIQN}
	for i, size := range sizes {
		commands = append(commands,
			fmt.Sprintf("image create %s --size %d", image(i+1), size),
			fmt.Sprintf("target map %s %s --lun %d", targetIQN, image(i+1), i+1))
	}
	if err := node.Script(ctx, commands...); err != nil {
		return nil, fmt.Errorf("lunar: %w\n%s", err, node.Log())
	}
	return lunarTarget{hostTarget{node.Ports[0]}, node}, nil
}

// Close does nothing: the lab stops the daemon.
func (t lunarTarget) Close() {}

func image(lun int) string { return fmt.Sprintf("Volume1/guest%d.img", lun) }

// Resize grows the image through the control API, as an operator would.
func (t lunarTarget) Resize(ctx context.Context, lun int, bytes int64) error {
	return t.node.Script(ctx, fmt.Sprintf("image resize %s --size %d", image(lun), bytes))
}
