package encryption

import (
	"bytes"
	"crypto/aes"
	"crypto/hkdf"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/crypto/xts"
)

// A container has AES-128 in XTS mode. QEMU demands room for eight key slots of 4,000 stripes, so AES-256
// would double the header. Only the first slot is not zeroes.
const (
	SectorSize     = 512
	LUKSHeaderSize = firstSlot + 8*slotSize

	firstSlot        = 4096
	slotSize         = 128 << 10
	stripes          = 4000
	usedSize         = firstSlot + stripes*keySize // of a header; no program reads the rest
	slotActive       = 0x00ac71f3
	slotInactive     = 0x0000dead
	digestIterations = 1000 // the master key is random, so more would add nothing
)

// Crypting is shared out among goroutines, in parts of at least minShare bytes.
const (
	maxWorkers = 4
	minShare   = 64 << 10
)

// luksHeader is the start of a container, as in the LUKS1 On-Disk Format Specification.
type luksHeader struct {
	Magic                   [6]byte
	Version                 uint16
	Cipher, Mode, Hash      [32]byte
	PayloadSector, KeyBytes uint32
	Digest                  [20]byte
	DigestSalt              [32]byte
	DigestIterations        uint32
	UUID                    [40]byte
	Slots                   [8]keySlot
}

type keySlot struct {
	State, Iterations uint32
	Salt              [32]byte
	Sector, Stripes   uint32
}

// Container encrypts the content of one file.
type Container struct {
	masterKey []byte
	sectors   *xts.Cipher
}

// NewContainer returns a container with a random master key. XTS must not get other content with the same key.
func NewContainer() (*Container, error) {
	masterKey := make([]byte, keySize)
	_, _ = rand.Read(masterKey) // never fails
	return ContainerWith(masterKey)
}

// ContainerWith returns the container with that MasterKey.
func ContainerWith(masterKey []byte) (*Container, error) {
	sectors, err := xts.NewCipher(aes.NewCipher, masterKey)
	return &Container{masterKey, sectors}, err
}

// MasterKey returns the secret with which an interrupted file can be continued.
func (c *Container) MasterKey() [keySize]byte { return [keySize]byte(c.masterKey) }

// Encrypt fills out from in, which has whole sectors and lies at off in the content. They may be the same.
func (c *Container) Encrypt(out, in []byte, off int64) { eachSector(c.sectors.Encrypt, out, in, off) }

// Decrypt undoes Encrypt.
func (c *Container) Decrypt(out, in []byte, off int64) { eachSector(c.sectors.Decrypt, out, in, off) }

func eachSector(crypt func(out, in []byte, sector uint64), out, in []byte, off int64) {
	var workers sync.WaitGroup
	share := max(minShare, (len(in)/SectorSize/maxWorkers+1)*SectorSize)
	for start := 0; start < len(in); start += share {
		workers.Go(func() {
			for at := start; at < min(start+share, len(in)); at += SectorSize {
				crypt(out[at:at+SectorSize], in[at:at+SectorSize], uint64(off+int64(at))/SectorSize)
			}
		})
	}
	workers.Wait()
}

// Header returns the LUKSHeaderSize bytes that precede the content. They follow from the two keys alone, so
// that Unlock notices a change of any that is used.
func (k *Key) Header(c *Container) ([]byte, error) {
	// HKDF gives too little for the stripes, so they are a key stream.
	seed, err := hkdf.Expand(sha256.New, c.masterKey, "lunar backup header", 2*keySize+16)
	if err != nil {
		return nil, err
	}
	noise, err := ContainerWith(seed[:keySize])
	if err != nil {
		return nil, err
	}
	slot, err := ContainerWith(k.slotKey)
	if err != nil {
		return nil, err
	}
	h := k.fixedHeader()
	id := seed[2*keySize:]
	copy(h.UUID[:], fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:]))
	copy(h.DigestSalt[:], seed[keySize:])
	digest, err := pbkdf2.Key(sha256.New, string(c.masterKey), h.DigestSalt[:], digestIterations, len(h.Digest))
	if err != nil {
		return nil, err
	}
	copy(h.Digest[:], digest)

	out := make([]byte, LUKSHeaderSize)
	material := out[firstSlot:][:stripes*keySize]
	noise.Encrypt(material, material, 0)
	subtle.XORBytes(material[(stripes-1)*keySize:], diffuse(material), c.masterKey)
	slot.Encrypt(material, material, 0)
	_, err = binary.Encode(out, bigEndian, h)
	return out, err
}

func (k *Key) fixedHeader() luksHeader {
	h := luksHeader{Magic: [6]byte([]byte("LUKS\xba\xbe")), Version: 1, PayloadSector: LUKSHeaderSize / SectorSize,
		KeyBytes: keySize, DigestIterations: digestIterations}
	copy(h.Cipher[:], "aes")
	copy(h.Mode[:], "xts-plain64")
	copy(h.Hash[:], "sha256")
	for i := range h.Slots {
		h.Slots[i] = keySlot{State: slotInactive, Sector: uint32(firstSlot+i*slotSize) / SectorSize, Stripes: stripes}
	}
	first := &h.Slots[0]
	first.State, first.Iterations, first.Salt = slotActive, k.parameters.Iterations, k.parameters.Salt
	return h
}

// diffuse returns what the anti-forensic splitter makes of all stripes but the last.
func diffuse(material []byte) []byte {
	var block [4 + keySize]byte // the number of the hash's only block, and the state
	state := block[4:]
	for stripe := range slices.Chunk(material[:(stripes-1)*keySize], keySize) {
		subtle.XORBytes(state, state, stripe)
		sum := sha256.Sum256(block[:])
		copy(state, sum[:])
	}
	return state
}

// Unlock returns the container of which header is the Header, or ErrCorrupt.
func (k *Key) Unlock(header []byte) (*Container, error) {
	if len(header) != LUKSHeaderSize {
		return nil, ErrCorrupt
	}
	slot, err := ContainerWith(k.slotKey)
	if err != nil {
		return nil, err
	}
	material := make([]byte, stripes*keySize)
	slot.Decrypt(material, header[firstSlot:][:len(material)], 0)
	masterKey := diffuse(material)
	subtle.XORBytes(masterKey, masterKey, material[(stripes-1)*keySize:])
	c, err := ContainerWith(masterKey)
	if err != nil {
		return nil, err
	}
	want, err := k.Header(c)
	if err == nil && !bytes.Equal(header[:usedSize], want[:usedSize]) {
		return nil, ErrCorrupt
	}
	return c, err
}
