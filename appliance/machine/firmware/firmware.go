// Package firmware reads the identity that a machine shares with its BMC.
package firmware

import (
	"context"
	"errors"
	"io/fs"
	"net/http"

	"lunar/appliance/internal/sysfs"
	"lunar/appliance/machine/agent"
)

// SystemUUID returns the machine's SMBIOS UUID, or "" if its firmware has no such table.
const SystemUUID agent.Operation[struct{}, string] = "firmware.system-uuid"

// Register serves SystemUUID.
func Register(_ context.Context, mux *http.ServeMux, _ bool) {
	SystemUUID.Serve(mux, func(context.Context, struct{}) (string, error) {
		text, err := sysfs.Read("/sys/class/dmi/id/product_uuid")
		if errors.Is(err, fs.ErrNotExist) {
			return "", nil
		}
		return text, err
	})
}
