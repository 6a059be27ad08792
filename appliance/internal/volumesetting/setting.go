// Package volumesetting declares each setting of a volume once, as a row of the table in table.go.
//
// The rest follows from the rows: the checks, the stored form and the events of PATCH /v1/volumes/{volume}, the fields
// of api.Volume, the audit log, what a restore brings back, the flags of `volume set`, the lines of `volume show`, and
// the console's form. The code that acts on a setting reads it from the volume's record. syntax.go has the ways in
// which people write a value.
//
// lunarctl imports this package, so it cannot import package records. Record stands for a volume's record.
package volumesetting

import (
	"reflect"
	"strings"

	"lunar/appliance/api"
)

// Record is a view of a volume's record. The pointers lead into that record.
type Record struct {
	*Stored
	AllowUnfenced, HasChains *bool

	Name, FileSystem  string
	NewSnapshotFormat string // as it was when the view was made; empty if the volume can have no snapshots
}

// Setting is a row of the table.
type Setting struct {
	Name      string // of the flag
	Field     string // of api.ChangeVolume and api.Volume
	StoredIn  string // the field of Stored; empty: a restore does not bring the setting back
	Feature   string // that all nodes need before it is stored; empty: the previous release knows the setting
	EventKind string

	Title   string // in `volume show` and in the console's form; empty: the setting is in neither
	Phrase  string // precedes the value in the output of `volume set`
	Example string // a value of the flag
	Help    string // for the flag
	Hint    string // for the console's field

	// line may add to the text of the value in `volume show`. It is optional, and is not called for an empty text.
	line func(v *api.VolumeDetail, text string) string

	rules rules[any]
}

// rules has the parts of a row that depend on T, which is the type of the value in the API.
type rules[T any] struct {
	syntax syntax[T]
	check  func(Record, T) error // optional
	load   func(Record) T        // returns the value that applies, also if that is the default
	store  func(Record, T)
	event  func(volume string, value T) string
}

// define completes a row.
func define[T any](s Setting, r rules[T]) Setting {
	typed := func(value any) T { return value.(T) } //nolint:errcheck // TestRows compares T with the API's fields
	s.rules = rules[any]{
		syntax: syntax[any]{
			words: r.syntax.words, input: r.syntax.input,
			parse: func(text string) (any, error) { return r.syntax.parse(text) },
			text:  func(value any) string { return r.syntax.text(typed(value)) },
		},
		check: func(record Record, value any) error {
			if r.check == nil {
				return nil
			}
			return r.check(record, typed(value))
		},
		load:  func(record Record) any { return r.load(record) },
		store: func(record Record, value any) { r.store(record, typed(value)) },
		event: func(volume string, value any) string { return r.event(volume, typed(value)) },
	}
	for _, choice := range r.syntax.choices {
		s.rules.syntax.choices = append(s.rules.syntax.choices, choice)
	}
	return s
}

func fieldOf[S any](in *S, name string) reflect.Value {
	return reflect.ValueOf(in).Elem().FieldByName(name)
}

// assign sets a field of the value's type, or of a pointer to that type.
func assign(field reflect.Value, value any) {
	if field.Kind() == reflect.Pointer {
		field.Set(reflect.New(field.Type().Elem()))
	}
	reflect.Indirect(field).Set(reflect.ValueOf(value))
}

// Given returns the settings for which c has a value.
func Given(c *api.ChangeVolume) (given []Setting) {
	for _, s := range All {
		if !fieldOf(c, s.Field).IsNil() {
			given = append(given, s)
		}
	}
	return given
}

func (s Setting) given(c *api.ChangeVolume) any { return fieldOf(c, s.Field).Elem().Interface() }

// Check refuses a change unless the volume can have all of its values. require refuses a feature that a node lacks.
func Check(r Record, c *api.ChangeVolume, require func(feature string) error) error {
	for _, s := range Given(c) {
		if err := s.check(r, s.given(c), require); err != nil {
			return err
		}
	}
	return nil
}

// CheckStored is Check for the value that r has.
func (s Setting) CheckStored(r Record, require func(feature string) error) error {
	return s.check(r, s.rules.load(r), require)
}

func (s Setting) check(r Record, value any, require func(feature string) error) error {
	if err := s.rules.check(r, value); err != nil || s.Feature == "" {
		return err
	}
	return require(s.Feature)
}

// Store writes the values of a change that has passed Check.
func Store(r Record, c *api.ChangeVolume) {
	for _, s := range Given(c) {
		s.rules.store(r, s.given(c))
	}
}

// Fill copies the setting if into has the default, and reports whether into has changed.
func (s Setting) Fill(into *Stored, from Stored) bool {
	if s.StoredIn == "" {
		return false
	}
	field := fieldOf(into, s.StoredIn)
	if !field.IsZero() {
		return false
	}
	field.Set(fieldOf(&from, s.StoredIn))
	return !field.IsZero()
}

// Event returns the text of the event for the value that r has.
func (s Setting) Event(r Record) string { return s.rules.event(r.Name, s.rules.load(r)) }

// Describe sets the fields of v that are settings.
func Describe(r Record, v *api.Volume) {
	for _, s := range All {
		assign(fieldOf(v, s.Field), s.rules.load(r))
	}
}

// JSONName returns the name of the setting's field in a request.
func (s Setting) JSONName() string {
	field, _ := reflect.TypeFor[api.ChangeVolume]().FieldByName(s.Field)
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return name
}

// Form returns the fields of the console's form. It omits the settings that the volume cannot have.
func Form(r Record) []api.VolumeSetting {
	fields := []api.VolumeSetting{}
	for _, s := range All {
		value, syntax := s.rules.load(r), s.rules.syntax
		if s.Title == "" || s.rules.check(r, value) != nil {
			continue
		}
		field := api.VolumeSetting{Name: s.JSONName(), Title: s.Title, Hint: s.Hint, Input: syntax.input, Value: value}
		for _, choice := range syntax.choices {
			field.Choices = append(field.Choices, api.SettingChoice{Value: choice, Text: syntax.text(choice)})
		}
		fields = append(fields, field)
	}
	return fields
}

// Words returns the values that a shell offers for the flag.
func (s Setting) Words() []string { return s.rules.syntax.words }

// Parse adds the value of the flag to c.
func (s Setting) Parse(text string, c *api.ChangeVolume) error {
	value, err := s.rules.syntax.parse(text)
	if err == nil {
		assign(fieldOf(c, s.Field), value)
	}
	return err
}

// Text returns the value that v has in words, or "" if the node has sent none.
func (s Setting) Text(v *api.Volume) string {
	field := reflect.Indirect(fieldOf(v, s.Field))
	if !field.IsValid() {
		return ""
	}
	return s.rules.syntax.text(field.Interface())
}

// Lines returns the titles and values for `volume show`, in turns. A value is empty if it is absent or false.
func Lines(v *api.VolumeDetail) (lines []string) {
	for _, s := range All {
		if s.Title == "" {
			continue
		}
		var text string
		switch field := fieldOf(&v.Volume, s.Field); {
		case field.IsZero():
		case field.Kind() == reflect.Bool:
			text = "yes"
		case s.line != nil:
			text = s.line(v, s.Text(&v.Volume))
		default:
			text = s.Text(&v.Volume)
		}
		lines = append(lines, s.Title, text)
	}
	return lines
}
