package volumes

import (
	"context"
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
)

// SupersededHint follows the refusal of a superseded file.
const SupersededHint = "use the moved image, which is on the destination's old disk after an eject or a replacement; if " +
	"that is lost, accept this file with `lunarctl image move VOLUME/PATH --cancel --force`, or use a clone or copy of it"

// SupersededBy returns the name under which a move has continued the image at path, or "". If there is
// one, this file lacks the later writes.
func (att *Attachment) SupersededBy(ctx context.Context, path string) (string, error) {
	value, err := att.IO.Attribute(ctx, path, coordinator.SupersededAttribute)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	f, err := att.IO.File(ctx, path)
	if name, own := strings.CutPrefix(string(value), coordinator.DiskPrefix(f.ID)); own && err == nil {
		return name, nil
	}
	return "", err
}
