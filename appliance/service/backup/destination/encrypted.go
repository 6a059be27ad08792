package destination

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/encryption"
	"lunar/appliance/service/backup/qcow2"
)

// The stored names in an encrypted folder.
const (
	envelopeSuffix = ".enc"
	catalogPattern = "catalog-*.json"
	imagePattern   = "*@*.qcow2"

	// A release without encryption would take the folder for empty. It takes this file for the newest
	// catalog instead, and refuses its format.
	guardName = "catalog-9999999999.json"
	guardText = `{"format":2,"note":"This folder is encrypted. This file keeps older releases of Lunar out."}` + "\n"
)

// encryptingStore encrypts all files of some folders of a Store, and passes the others through. It lists
// the names and sizes that the files have when they are decrypted.
//
// The stored names tell whether a folder is encrypted. That is decided by its first run, and never changes.
type encryptingStore struct {
	Store
	options Options
	stored  []Entry                    // the last listing
	keys    map[string]*encryption.Key // has the encrypted folders; nil until one is needed
	mixed   map[string]bool            // those of them that also have a plain catalog
	guarded map[string]bool
}

// Encrypting returns a Store that keeps the encrypted folders of s. Open adds it where it is needed.
func Encrypting(s Store, o Options) Store {
	return &encryptingStore{Store: s, options: o, keys: map[string]*encryption.Key{}, guarded: map[string]bool{}}
}

func (e Entry) matches(pattern string) bool {
	ok, _ := path.Match(pattern, path.Base(e.Name))
	return ok && !e.Partial()
}

func (e Entry) isPlainCatalog() bool { return e.matches(catalogPattern) && !e.matches(guardName) }

func isImage(name string) bool { return path.Ext(name) == ".qcow2" }

// Encrypts implements Store.
func (s *encryptingStore) Encrypts(folder string) bool { _, ok := s.keys[folder]; return ok }

// StoredName implements Store.
func (s *encryptingStore) StoredName(name string) string {
	switch {
	case !s.Encrypts(path.Dir(name)):
		return name
	case isImage(name):
		return name + qcow2.LUKSSuffix
	}
	return name + envelopeSuffix
}

// List implements Store. It needs no key.
func (s *encryptingStore) List(ctx context.Context) (all []Entry, err error) {
	if s.stored, err = s.Store.List(ctx); err != nil {
		return nil, err
	}
	s.mixed, s.guarded = map[string]bool{}, map[string]bool{}
	for _, e := range s.stored {
		folder := path.Dir(e.Name)
		if !s.Encrypts(folder) && slices.ContainsFunc(encryptedPatterns, e.matches) {
			s.keys[folder] = nil
		}
	}
	for _, e := range s.stored {
		folder := path.Dir(e.Name)
		switch plain := strings.TrimSuffix(e.Name, path.Ext(e.Name)); {
		case !s.Encrypts(folder):
			all = append(all, e)
		case e.matches(guardName):
			s.guarded[folder] = e.Size < 0 || e.Size == int64(len(guardText))
		case e.isPlainCatalog():
			s.mixed[folder] = true
			all = append(all, e) // so that it is opened, and refused
		case s.StoredName(plain) == e.Name:
			if e.Name = plain; e.Size > 0 && !e.Partial() {
				e.Size = max(0, e.Size-overheadOf(plain))
			}
			all = append(all, e)
		}
	}
	return all, nil
}

var encryptedPatterns = []string{guardName, catalogPattern + envelopeSuffix, imagePattern + qcow2.LUKSSuffix}

func overheadOf(name string) int64 {
	if isImage(name) {
		return encryption.LUKSHeaderSize
	}
	return encryption.EnvelopeOverhead
}

// storedIn returns the stored entries of a folder that keep accepts.
func (s *encryptingStore) storedIn(folder string, keep func(Entry) bool) (found []Entry) {
	for _, e := range s.stored {
		if path.Dir(e.Name) == folder && keep(e) {
			found = append(found, e)
		}
	}
	return found
}

// keyOf returns the key of a folder, or nil for a plain one.
func (s *encryptingStore) keyOf(ctx context.Context, folder string) (key *encryption.Key, err error) {
	if s.mixed[folder] {
		return nil, api.Errorf(api.Refused, "folder %s at destination %s has both encrypted and unencrypted backups",
			folder, s.options.Location).
			WithHint("move its files that end in .json or .qcow2 into a folder of that name elsewhere, except %s",
				guardName)
	}
	if key = s.keys[folder]; key != nil || !s.Encrypts(folder) {
		return key, nil
	}
	password, err := passwordOf(s.options)
	if err != nil {
		return nil, err
	}
	if key, err = s.findKey(ctx, folder, password); err != nil {
		return nil, s.explain(folder, err)
	}
	s.keys[folder] = key
	return key, nil
}

// findKey proves the password by the newest catalog whose header is whole. Without one it makes a new key.
func (s *encryptingStore) findKey(ctx context.Context, folder, password string) (*encryption.Key, error) {
	catalogs := s.storedIn(folder, func(e Entry) bool { return e.matches(catalogPattern + envelopeSuffix) })
	slices.SortFunc(catalogs, func(a, b Entry) int { return cmp.Compare(b.Name, a.Name) })
	for _, e := range catalogs {
		var header []byte
		err := readBack(ctx, s.Store, e.Name, e.Version, func(r io.Reader) (err error) {
			header, err = readUpTo(r, e.Name, encryption.HeaderSize, e.Size)
			return err
		})
		if err != nil {
			return nil, err
		}
		if key, err := encryption.KeyOf(password, header); !errors.Is(err, encryption.ErrCorrupt) {
			return key, err
		}
	}
	if err := checkNewPassword(password, s.options); err != nil {
		return nil, err
	}
	return encryption.NewKey(password)
}

// explain returns an error of package encryption about a file or folder in the form that callers tell apart.
func (s *encryptingStore) explain(name string, err error) error {
	switch {
	case errors.Is(err, encryption.ErrCorrupt):
		return fmt.Errorf("%s %w: %w", path.Base(name), qcow2.ErrDamaged, err)
	case errors.Is(err, encryption.ErrWrongKey) && s.options.HasPassphrase():
		return api.Errorf(api.Refused, "the passphrase does not decrypt %s at destination %s",
			name, s.options.Location).
			WithHint("add the destination under another name, with the passphrase of those backups")
	case errors.Is(err, encryption.ErrWrongKey):
		return api.Errorf(api.Refused, "the password does not decrypt %s at destination %s", name, s.options.Location).
			WithHint("check %s in %s on this node; if its line had a comment when the backups were made, the comment "+
				"may be part of the password%s", passwordVariable, s.options.envFile(), s.options.literalNote())
	case errors.Is(err, encryption.ErrNewer):
		return api.Errorf(api.Refused, "%s at destination %s was written by a later release of Lunar",
			name, s.options.Location).WithHint("upgrade this node")
	}
	return err
}

// admit refuses a folder that cannot be written with these options. It changes nothing there.
func (s *encryptingStore) admit(ctx context.Context, folder string) error {
	if s.options.Encrypt && !s.Encrypts(folder) {
		if s.hasPlainBackups(folder) {
			return api.Errorf(api.Refused, "folder %s at destination %s has backups that are not encrypted",
				folder, s.options.Location).
				WithHint("send encrypted backups to a new destination, and delete this one when it has aged out")
		}
		s.keys[folder] = nil
	}
	_, err := s.keyOf(ctx, folder)
	return err
}

func (s *encryptingStore) hasPlainBackups(folder string) bool {
	return len(s.storedIn(folder, func(e Entry) bool { return e.isPlainCatalog() || e.matches(imagePattern) })) > 0
}

// inheritEncryption encrypts a new folder beside an encrypted one of its volume's name: a volume that was
// restored in a new cluster has a new ID, and its runs may lack the option.
func (s *encryptingStore) inheritEncryption(folder string) error {
	if s.Encrypts(folder) || s.hasPlainBackups(folder) {
		return nil
	}
	nameOf := func(folder string) string { return folder[:strings.LastIndex(folder, "-")+1] }
	for other := range s.keys {
		if nameOf(other) == "" || nameOf(other) != nameOf(folder) {
			continue
		}
		if _, err := passwordOf(s.options); err != nil {
			return api.Errorf(api.Refused, "folder %s is encrypted, so %s must also be encrypted: %v",
				other, folder, err).
				WithHint("set %s on every node, or send unencrypted backups to another destination", passwordVariable)
		}
		s.keys[folder] = nil
		break
	}
	return nil
}

// Claim implements Store.
func (s *encryptingStore) Claim(ctx context.Context, folder string) error {
	if err := s.inheritEncryption(folder); err != nil {
		return err
	}
	if err := s.admit(ctx, folder); err != nil {
		return err
	}
	return s.Store.Claim(ctx, folder)
}

// Open implements Store. Its reader reports damage as qcow2.ErrDamaged.
func (s *encryptingStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	key, err := s.keyOf(ctx, path.Dir(name))
	if err != nil {
		return nil, err
	}
	stored := s.StoredName(name)
	r, err := s.Store.Open(ctx, stored, version)
	if err != nil || key == nil {
		return r, err
	}
	var size int64
	if !isImage(name) { // images need none, and are too many for this search
		if i := slices.IndexFunc(s.stored, func(e Entry) bool { return e.Name == stored && e.Version == version }); i >= 0 {
			size = s.stored[i].Size
		}
	}
	return &storeReader{s.decrypt(key, name, r, size), r.Close}, nil
}

// Put implements Store.
func (s *encryptingStore) Put(
	ctx context.Context, name string, c Content, verify func(io.Reader) error,
) (string, error) {
	folder := path.Dir(name)
	key, err := s.keyOf(ctx, folder)
	if err != nil {
		return "", err
	}
	if key == nil {
		return s.Store.Put(ctx, name, c, verify)
	}
	if !s.guarded[folder] {
		if _, err := PutBytes(ctx, s.Store, path.Join(folder, guardName), []byte(guardText)); err != nil {
			return "", err
		}
		s.guarded[folder] = true
	}
	if c, err = encrypt(key, name, c); err != nil {
		return "", err
	}
	return s.Store.Put(ctx, s.StoredName(name), c, func(r io.Reader) error {
		return verify(s.decrypt(key, name, r, c.Size()))
	})
}

// Delete implements Store.
func (s *encryptingStore) Delete(ctx context.Context, entries []Entry) error {
	entries = slices.Clone(entries)
	for i, e := range entries {
		entries[i].Name = s.StoredName(e.Name)
	}
	return s.Store.Delete(ctx, entries)
}
