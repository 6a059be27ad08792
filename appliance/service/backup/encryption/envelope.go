package encryption

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
)

// An envelope is an envelopeHeader, its CRC-32, and then nonce, text and tag of AES-256-GCM. The tag also
// covers the file's name. A later version must keep the places of Magic, Version and the CRC.
const (
	HeaderSize       = 68
	EnvelopeOverhead = HeaderSize + 12 + 16

	envelopeMagic   = "LUNARENC"
	envelopeVersion = 1
	crcOffset       = HeaderSize - 4
)

var bigEndian = binary.BigEndian

type envelopeHeader struct {
	Magic   [8]byte
	Version uint32
	Key     keyParameters
}

func parametersOf(envelope []byte) (keyParameters, error) {
	var h envelopeHeader
	_, _ = binary.Decode(envelope, bigEndian, &h) // the length is checked below
	switch {
	case len(envelope) < HeaderSize || string(h.Magic[:]) != envelopeMagic ||
		crc32.ChecksumIEEE(envelope[:crcOffset]) != bigEndian.Uint32(envelope[crcOffset:]):
		return h.Key, ErrCorrupt
	case h.Version > envelopeVersion || h.Key.Iterations > maxIterations:
		return h.Key, ErrNewer
	}
	return h.Key, nil
}

// Seal returns the envelope of the file name.
func (k *Key) Seal(name string, plain []byte) []byte {
	h := envelopeHeader{[8]byte([]byte(envelopeMagic)), envelopeVersion, k.parameters}
	header, _ := binary.Append(nil, bigEndian, h) // it has a fixed size
	header = bigEndian.AppendUint32(header, crc32.ChecksumIEEE(header))
	return k.envelopes.Seal(header, nil, plain, slices.Concat(header, []byte(name)))
}

// Unseal returns what Seal was given.
func (k *Key) Unseal(name string, envelope []byte) ([]byte, error) {
	p, err := parametersOf(envelope)
	if err != nil {
		return nil, err
	}
	if p != k.parameters {
		return nil, ErrWrongKey
	}
	plain, err := k.envelopes.Open(nil, nil, envelope[HeaderSize:], slices.Concat(envelope[:HeaderSize], []byte(name)))
	if err != nil {
		return nil, ErrCorrupt
	}
	return plain, nil
}
