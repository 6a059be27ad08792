package chain

// These functions recognize the files of a chain that a repair has moved to lost+found.

// IsStubAttribute reports whether only stubs have an extended attribute of that name.
func IsStubAttribute(name string) bool { return name == pointAttribute || name == damageAttribute }

// IsBaseName reports whether a chain's link to its image has that name.
func IsBaseName(name string) bool { return name == baseName }

// IsLayerSize reports whether a layer of release 0.8 can have that size: for each page of its bitmap, one block and the
// range that the page covers.
func IsLayerSize(size, block int64) bool {
	return size%(bitmapLayout{block: block}.pageSpan()+block) == 0
}
