package volumesetting

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// syntax says how people write and read a value.
type syntax[T any] struct {
	parse   func(string) (T, error)
	text    func(T) string
	words   []string // for completion
	input   api.SettingInput
	choices []T // for api.InputSelect
}

var onOff = syntax[bool]{
	words: []string{"on", "off"}, input: api.InputCheck,
	parse: func(text string) (bool, error) {
		if text != "on" && text != "off" {
			return false, fmt.Errorf("%q is neither on nor off", text)
		}
		return text == "on", nil
	},
	text: func(on bool) string {
		if on {
			return "on"
		}
		return "off"
	},
}

var onOffOrRate = syntax[api.AutoDefragment]{
	words: onOff.words, input: api.InputRate, text: api.AutoDefragment.Text,
	parse: func(text string) (api.AutoDefragment, error) {
		if on, err := onOff.parse(text); err == nil {
			return api.AutoDefragment{On: on}, nil
		}
		if rate, err := api.ParseBandwidth(text); err == nil && rate != 0 {
			return api.AutoDefragment{On: true, Bandwidth: rate}, nil
		}
		return api.AutoDefragment{}, errors.New("use on, off, or bytes per second, such as 50MiB")
	},
}

// oneOf is the syntax of a word from a list.
func oneOf[T ~string](choices ...T) syntax[T] {
	s := syntax[T]{input: api.InputSelect, choices: choices, text: func(value T) string { return string(value) }}
	for _, choice := range choices {
		s.words = append(s.words, string(choice))
	}
	s.parse = func(text string) (T, error) {
		if !slices.Contains(s.words, text) {
			return "", errors.New("use " + strings.Join(s.words, " or "))
		}
		return T(text), nil
	}
	return s
}

// size is the syntax of a number of bytes. If there are choices, the console offers only those.
func size(choices ...int64) syntax[int64] {
	s := syntax[int64]{parse: api.ParseSize, text: api.FormatSize, input: api.InputSize, choices: choices}
	if len(choices) > 0 {
		s.input = api.InputSelect
	}
	return s
}

func powersOfTwo(first, last int64) (all []int64) {
	for n := first; n <= last; n *= 2 {
		all = append(all, n)
	}
	return all
}
