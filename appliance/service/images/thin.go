package images

import (
	"context"

	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// ThinAttribute marks an image that Lunar has made thin. Once all of it is written, nothing else tells it
// from a thick one.
const ThinAttribute = "user.lunar.thin"

// MarkThin marks a new image. A failure is not worth the image: at worst it is restored thick.
func MarkThin(ctx context.Context, att *volumes.Attachment, path string) {
	_ = att.IO.ChangeAttribute(ctx, path, 0, protocol.AttributeChange{Name: ThinAttribute, Value: []byte("1")})
}

// IsThick reports whether an image is wholly allocated, and is not known to have been made thin.
func IsThick(ctx context.Context, att *volumes.Attachment, s protocol.Stat) bool {
	if s.Size == 0 || s.Used < s.Size {
		return false
	}
	_, err := att.IO.Attribute(ctx, s.Path, ThinAttribute)
	return err != nil
}
