package bmc

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strings"
)

// UUID is a machine's system UUID as 32 hexadecimal digits, or "" if it is unknown.
type UUID string

const uuidSize = 16

// placeholders are UUIDs that mainboard vendors leave in many machines.
var placeholders = []UUID{"03000200040005000006000700080009", "123456781234567890abcddeefaabbcc"}

// ParseUUID ignores hyphens and spaces. It returns "" for a malformed UUID and for a placeholder.
func ParseUUID(text string) UUID {
	raw, err := hex.DecodeString(strings.Join(strings.Fields(strings.ReplaceAll(text, "-", "")), ""))
	if err != nil || len(raw) != uuidSize || bytes.Count(raw, raw[:1]) == uuidSize {
		return ""
	}
	u := UUID(hex.EncodeToString(raw))
	if slices.ContainsFunc(placeholders, u.Matches) {
		return ""
	}
	return u
}

// Matches reports whether two known UUIDs name one machine. BMCs use the byte order of RFC 9562, of SMBIOS or of IPMI.
func (u UUID) Matches(other UUID) bool {
	plain, _ := hex.DecodeString(string(u))
	if len(plain) != uuidSize {
		return false
	}
	smbios, ipmi := slices.Clone(plain), slices.Clone(plain)
	slices.Reverse(smbios[:4])
	slices.Reverse(smbios[4:6])
	slices.Reverse(smbios[6:8])
	slices.Reverse(ipmi)
	return slices.Contains([]string{string(u), hex.EncodeToString(smbios), hex.EncodeToString(ipmi)}, string(other))
}
