package server

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// identityFields lists the sets of fields that may identify an item of a list. The first set that
// its type has is the order of its pages. Items without any keep their order.
var identityFields = [][]string{
	{"ID"}, {"Volume", "Path", "Name"}, {"Volume", "Path"}, {"Name", "Volume"}, {"Name"}, {"Path"}, {"Key"},
	{"Node", "Initiator", "Target", "ISID"}, {"Target"},
}

// HasPages reports whether the route returns a list, of which a request may ask for a page.
func (rt Route) HasPages() bool {
	return strings.HasPrefix(rt.Pattern, "GET ") && rt.Response.MediaType == mediaJSON &&
		listOf(reflect.Zero(rt.Response.Type)).IsValid()
}

// listOf returns v if it is a list, or its list that has the name of its type, as in api.Sessions.
// Otherwise it returns the zero Value.
func listOf(v reflect.Value) reflect.Value {
	if v.Kind() == reflect.Struct {
		v = v.FieldByName(v.Type().Name())
	}
	if v.Kind() != reflect.Slice || v.Type().Elem().Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return v
}

// pageCursor is the place of an item in a list. It stays valid when other items come and go.
type pageCursor struct {
	identity string
	nth      int // among the items of that identity, from 1
}

func (c pageCursor) compare(o pageCursor) int {
	return cmp.Or(cmp.Compare(c.identity, o.identity), cmp.Compare(c.nth, o.nth))
}

func (c pageCursor) String() string {
	return fmt.Sprintf("%d.%s", c.nth, base64.RawURLEncoding.EncodeToString([]byte(c.identity)))
}

// pageQuery asks for the items that follow a cursor. The zero value asks for the whole list.
type pageQuery struct {
	limit int
	after pageCursor
}

func parsePage(query url.Values) (q pageQuery, err error) {
	limit, after := query.Get("limit"), query.Get("after")
	if limit == "" && after == "" {
		return q, nil
	}
	if q.limit, err = strconv.Atoi(limit); err != nil || q.limit < 1 || q.limit > api.MaxPage {
		return q, api.Errorf(api.Invalid, "limit=%.20q is not a number from 1 to %d", limit, api.MaxPage)
	}
	if after == "" {
		return q, nil
	}
	nth, encoded, _ := strings.Cut(after, ".")
	identity, _ := base64.RawURLEncoding.DecodeString(encoded)
	q.after.identity = string(identity)
	if q.after.nth, _ = strconv.Atoi(nth); q.after.String() != after {
		return q, api.Errorf(api.Invalid, "after=%.40q is not a valid list position", after).
			WithHint("follow the Link header of the previous page")
	}
	return q, nil
}

// servePage responds with a list or the requested page of it. The list is never null.
func servePage[Out any](x *routeCall, call func() (Out, error)) error {
	query := x.r.URL.Query()
	q, err := parsePage(query)
	if err != nil {
		return err
	}
	id, scope := query.Get(keptListParameter), listScope(x.r)
	kept := x.lists.find(id, scope)
	if kept == nil || q.limit == 0 {
		whole, err := call()
		if err != nil {
			return err
		}
		list := listOf(reflect.ValueOf(whole))
		if q.limit == 0 && !list.IsNil() {
			return reply(x.w, whole)
		}
		id, kept = "", &keptList{scope: scope, result: whole, sorted: sortList(list)}
	}
	out, _ := kept.result.(Out) // the scope has the route
	page, next := q.cut(kept.sorted)
	listOf(reflect.ValueOf(&out).Elem()).Set(page)
	if next == "" {
		x.lists.drop(id)
		return reply(x.w, out)
	}
	query.Set("after", next)
	if id == "" {
		id = x.lists.keep(kept)
	}
	if query.Del(keptListParameter); id != "" {
		query.Set(keptListParameter, id)
	}
	asked, err := url.ParseRequestURI(x.r.RequestURI) // it has the console's prefix
	if err != nil {
		asked = x.r.URL
	}
	x.w.Header().Set("Link", fmt.Sprintf(`<%s?%s>; rel="next"`, asked.EscapedPath(), query.Encode()))
	return reply(x.w, out)
}

// sortedList is a list with its places in the order of pages.
type sortedList struct {
	items  reflect.Value
	places []listPlace
}

type listPlace struct {
	pageCursor
	index int // in items
}

func sortList(list reflect.Value) sortedList {
	places := make([]listPlace, list.Len())
	for i, c := range cursorsOf(list) {
		places[i] = listPlace{c, i}
	}
	slices.SortFunc(places, func(a, b listPlace) int { return a.compare(b.pageCursor) })
	return sortedList{list, places}
}

// cut returns a page of list, and the cursor for the next page if there is one.
func (q pageQuery) cut(list sortedList) (page reflect.Value, next string) {
	first, found := slices.BinarySearchFunc(list.places, q.after, listPlace.compare)
	if found {
		first++
	}
	rest := list.places[first:]
	if len(rest) > q.limit {
		rest, next = rest[:q.limit], rest[q.limit-1].String()
	}
	page = reflect.MakeSlice(list.items.Type(), len(rest), len(rest))
	for to, from := range rest {
		page.Index(to).Set(list.items.Index(from.index))
	}
	return page, next
}

func cursorsOf(list reflect.Value) []pageCursor {
	lacks := func(name string) bool { _, ok := list.Type().Elem().FieldByName(name); return !ok }
	var fields []string
	if i := slices.IndexFunc(identityFields, func(set []string) bool { return !slices.ContainsFunc(set, lacks) }); i >= 0 {
		fields = identityFields[i]
	}
	out, seen, parts := make([]pageCursor, list.Len()), map[string]int{}, make([]string, len(fields))
	for i := range out {
		for j, name := range fields {
			parts[j] = fmt.Sprint(list.Index(i).FieldByName(name))
		}
		identity := strings.Join(parts, "\x00")
		seen[identity]++
		out[i] = pageCursor{identity, seen[identity]}
	}
	return out
}
