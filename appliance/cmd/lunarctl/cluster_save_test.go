package main

import (
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/encryption"
)

func TestDecryptDatabase(t *testing.T) {
	dir := t.TempDir()
	write := func(name string, data []byte) string {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	key, err := encryption.NewKey("a long passphrase")
	if err != nil {
		t.Fatal(err)
	}
	saved := write("saved", key.Seal(savedDatabaseName, []byte("database")))
	right, wrong := write("right", []byte("a long passphrase\r\n")), write("wrong", []byte("another passphrase"))
	if plain, err := decryptDatabase(saved, right); err != nil || string(plain) != "database" {
		t.Errorf("%q, %v", plain, err)
	}
	if _, err := decryptDatabase(saved, wrong); api.CodeOf(err) != api.Refused {
		t.Errorf("wrong passphrase: %v", err)
	}
	if _, err := decryptDatabase(write("clear", []byte("database")), right); api.CodeOf(err) != api.Invalid {
		t.Errorf("clear file: %v", err)
	}
}
