// Package totp implements RFC 6238 with the parameters that all authenticator apps support: HMAC-SHA-1, six digits
// and steps of 30 seconds.
package totp

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha1"
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"strings"
	"time"
)

const (
	secretBytes = 20
	stepSeconds = 30
)

// NewSecret returns a random secret in base 32.
func NewSecret() string {
	key := make([]byte, secretBytes)
	_, _ = rand.Read(key) // never fails
	return base32.StdEncoding.EncodeToString(key)
}

// Step returns the number of the time step that contains t.
func Step(t time.Time) int64 { return t.Unix() / stepSeconds }

// Code returns the code of a step, or "" if the secret is not of NewSecret's form.
func Code(secret string, step int64) string {
	key, err := base32.StdEncoding.DecodeString(secret)
	if err != nil || len(key) != secretBytes {
		return ""
	}
	mac := hmac.New(sha1.New, key)
	mac.Write(binary.BigEndian.AppendUint64(nil, uint64(step)))
	sum := mac.Sum(nil)
	return fmt.Sprintf("%06d", (binary.BigEndian.Uint32(sum[sum[len(sum)-1]&0xf:])&0x7fffffff)%1e6)
}

// Match returns the step of a code, which may contain spaces. It accepts the current step and its two neighbors,
// if they are later than lastUsed.
func Match(secret, code string, now time.Time, lastUsed int64) (step int64, ok bool) {
	code = strings.Join(strings.Fields(code), "")
	for step = Step(now) + 1; step >= Step(now)-1 && step > lastUsed; step-- {
		if code != "" && hmac.Equal([]byte(code), []byte(Code(secret, step))) {
			return step, true
		}
	}
	return 0, false
}
