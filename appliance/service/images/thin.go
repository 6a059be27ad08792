package images

import (
	"context"
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// ThinAttribute marks an image that Lunar has made thin. Once all of it is written, nothing else tells it
// from a thick one.
const ThinAttribute = protocol.ThinAttribute

// MarkThin marks a new image. A failure is not worth the image: at worst it is restored thick.
func MarkThin(ctx context.Context, att *volumes.Attachment, path string) {
	_ = att.IO.ChangeAttribute(ctx, path, 0, protocol.AttributeChange{Name: ThinAttribute, Value: []byte("1")})
}

// MarkNew records how a new image is provisioned. Without the mark, a thick image is still protected as far as the
// volume has room.
func MarkNew(ctx context.Context, att *volumes.Attachment, path string, thick bool) {
	if !thick {
		MarkThin(ctx, att, path)
		return
	}
	_ = att.IO.ChangeAttribute(ctx, path, 0, protocol.AttributeChange{Name: protocol.ThickAttribute, Value: []byte("1")})
}

// markClone marks a new clone, unless it is wholly allocated and its source has no mark. For a snapshot, which
// has none, that of its image counts.
func markClone(ctx context.Context, att *volumes.Attachment, source, path string) {
	s, err := att.IO.Stat(ctx, path)
	if err != nil {
		return
	}
	if at := strings.LastIndexByte(source, '@'); at > 0 {
		if _, err := att.IO.Stat(ctx, source); err != nil {
			source = source[:at]
		}
	}
	s.Path = source
	if thick, err := IsThick(ctx, att, s); err == nil && !thick {
		MarkThin(ctx, att, path)
	}
}

// IsThick reports whether an image is wholly allocated, and has no mark. With an error it returns false.
func IsThick(ctx context.Context, att *volumes.Attachment, s protocol.Stat) (bool, error) {
	if s.Size == 0 || s.Used < s.Size {
		return false, nil
	}
	_, err := att.IO.Attribute(ctx, s.Path, ThinAttribute)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return true, nil
	}
	return false, err
}
