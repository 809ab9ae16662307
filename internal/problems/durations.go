package problems

import (
	"fmt"
	"reflect"
	"time"
)

// UnitHint returns advice to append to a message about d if d looks like a number without a unit, as in
// Timeout: 30. Otherwise it returns "".
func UnitHint(d time.Duration) string {
	if d <= 0 || d >= time.Microsecond {
		return ""
	}
	return fmt.Sprintf("; a time.Duration counts nanoseconds, so write the unit, as in %d * time.Second", int64(d))
}

// WarnOfTinyDurations calls warn for each duration that is positive and below a microsecond. options is a
// duration, or a struct whose exported fields and nested structs are searched. name is what the user calls it.
func WarnOfTinyDurations[T any](name string, options T, warn func(text string)) {
	warnOfTiny(name, reflect.ValueOf(options), warn)
}

func warnOfTiny(name string, v reflect.Value, warn func(string)) {
	if d, ok := reflect.TypeAssert[time.Duration](v); ok && UnitHint(d) != "" {
		warn(fmt.Sprintf("%s is %v%s", name, d, UnitHint(d)))
	}
	if v.Kind() == reflect.Struct {
		for field, value := range v.Fields() {
			if field.IsExported() {
				warnOfTiny(name+"."+field.Name, value, warn)
			}
		}
	}
}
