package images

import (
	"strings"

	"lunar/appliance/api"
	"lunar/datapath/protocol"
)

// TransferFolder holds the temporary images of transfers, as VOLUME/.transfer/NODE/ID. Listings
// omit them. An import renames its image once it is complete; an export reads from a clone.
const TransferFolder = protocol.TransferFolder

// TransferPath returns the path of the temporary image of a node's transfer.
func TransferPath(node, id string) string { return TransferFolder + node + "/" + id }

// IsTransfer reports whether a path lies in TransferFolder.
func IsTransfer(path string) bool { return strings.HasPrefix(path, TransferFolder) }

// IsWithin reports whether path is at, or lies below it.
func IsWithin(path, at string) bool { return path == at || strings.HasPrefix(path, at+"/") }

// IsReserved reports whether Lunar reserves a path on a volume. Listings omit such a path, and
// users cannot put an image there.
func IsReserved(path string) bool {
	return IsTransfer(path+"/") || protocol.IsWorkFile(path+"/")
}

// checkNotReserved refuses a reserved path for a new or renamed image.
func checkNotReserved(volume, path string) error {
	if !IsReserved(path) {
		return nil
	}
	top, _, _ := strings.Cut(path, "/")
	return api.Errorf(api.Invalid, "%s/%s is a name reserved by Lunar", volume, path).
		WithHint("use a folder name other than %s", top)
}

// RestoredAttribute marks an image of a volume's restore until all of that is done, so that the next attempt
// tells it from a stranger of its name. The image has it before it has its name. The value is
// "FILE POINT COPY": the image's own file, the restore's point, and the file at the destination.
const RestoredAttribute = "user.lunar.restored"

// PlacesAttribute tells where an image was backed up; see snapshot.NoteBackupPlace.
const PlacesAttribute = "user.lunar.backed-up"
