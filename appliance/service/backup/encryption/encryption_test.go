package encryption

import (
	"bytes"
	"errors"
	"hash/crc32"
	"slices"
	"testing"
)

// quickKey returns a key whose derivation takes no time.
func quickKey(tb testing.TB) *Key {
	k, err := deriveKey("right", keyParameters{Iterations: 1})
	if err != nil {
		tb.Fatal(err)
	}
	return k
}

func TestNewKeysAreStrong(t *testing.T) {
	k, err := NewKey("right")
	if err != nil {
		t.Fatal(err)
	}
	if got := k.parameters.Iterations; got < 600_000 {
		t.Errorf("a new key has %d iterations, want at least 600,000", got)
	}
}

func TestEnvelopeTellsDamageFromAWrongPassword(t *testing.T) {
	k := quickKey(t)
	envelope := k.Seal("name", []byte("text"))
	if len(envelope) != EnvelopeOverhead+4 || bytes.Equal(envelope, k.Seal("name", []byte("text"))) {
		t.Errorf("%x", envelope)
	}
	expect := func(want error, password, name string, envelope []byte) {
		t.Helper()
		var plain []byte
		k, err := KeyOf(password, envelope)
		if err == nil {
			plain, err = k.Unseal(name, envelope)
		}
		if !errors.Is(err, want) || err == nil && string(plain) != "text" {
			t.Errorf("%x: %q, %v; want %v", envelope, plain, err, want)
		}
	}
	expect(nil, "right", "name", envelope)
	expect(ErrWrongKey, "wrong", "name", envelope)
	expect(ErrCorrupt, "right", "other", envelope)
	for at := range envelope {
		expect(ErrCorrupt, "right", "name", envelope[:at])
		envelope[at] ^= 1
		expect(ErrCorrupt, "right", "name", envelope)
		envelope[at] ^= 1
	}
	envelope[len(envelopeMagic)+3]++
	bigEndian.PutUint32(envelope[crcOffset:], crc32.ChecksumIEEE(envelope[:crcOffset]))
	expect(ErrNewer, "right", "name", envelope)
}

func newHeader(tb testing.TB, k *Key) (*Container, []byte) {
	c, err := NewContainer()
	if err != nil {
		tb.Fatal(err)
	}
	header, err := k.Header(c)
	if err != nil {
		tb.Fatal(err)
	}
	return c, header
}

// Lunar must not accept a header that qemu-img would refuse.
func TestChangeOfAHeaderIsDamage(t *testing.T) {
	k := quickKey(t)
	c, header := newHeader(t, k)
	if got, err := k.Unlock(header); err != nil || got.MasterKey() != c.MasterKey() {
		t.Fatal(err)
	}
	for _, at := range []int{0, 8, 107, 112, 140, 170, 215, 300, firstSlot, firstSlot + 100_000, usedSize - 1} {
		header[at] ^= 1
		if _, err := k.Unlock(header); !errors.Is(err, ErrCorrupt) {
			t.Errorf("flipped at %d: %v", at, err)
		}
		header[at] ^= 1
	}
	header[usedSize] ^= 1
	if _, err := k.Unlock(header); err != nil {
		t.Errorf("flipped in what is not used: %v", err)
	}
}

func FuzzEnvelope(f *testing.F) {
	k := quickKey(f)
	f.Add(k.Seal("name", []byte("text")))
	f.Fuzz(func(t *testing.T, envelope []byte) {
		if plain, err := k.Unseal("name", envelope); err == nil && string(plain) != "text" {
			t.Errorf("%q passes", plain)
		}
	})
}

func FuzzHeader(f *testing.F) {
	k := quickKey(f)
	_, header := newHeader(f, k)
	f.Add(uint(104), []byte{0xff})
	f.Fuzz(func(t *testing.T, at uint, patch []byte) {
		changed := slices.Clone(header)
		copy(changed[at%LUKSHeaderSize:], patch)
		if _, err := k.Unlock(changed); (err == nil) != bytes.Equal(changed[:usedSize], header[:usedSize]) {
			t.Error(err)
		}
	})
}
