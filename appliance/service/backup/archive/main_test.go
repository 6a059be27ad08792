package archive

import (
	"testing"

	"lunar/appliance/service/backup/encryption"
)

func TestMain(m *testing.M) {
	encryption.UseWeakKeysInTests()
	m.Run()
}
