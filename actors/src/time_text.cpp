// SPDX-License-Identifier: Apache-2.0
#include "actors/src/time_text.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <cstdint>

#include "lockstep/time.hpp"

namespace lockstep {
namespace detail {
namespace {

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t minute_ns = 60 * second_ns;
constexpr std::int64_t hour_ns = 60 * minute_ns;
constexpr std::int64_t day_ns = 24 * hour_ns;

/// Reads the parts of a time or a duration. After an invalid part, the results mean nothing and is_valid() is false.
class TimeScanner {
 public:
  explicit TimeScanner(std::string_view text) : text_(text) {}

  /// Takes the next character if it is one of `characters`.
  bool take_if(std::string_view characters) {
    if (text_.empty() || !characters.contains(text_.front())) return false;

    text_.remove_prefix(1);
    return true;
  }
  void take(std::string_view characters) { require(take_if(characters)); }

  /// Takes a number that has exactly this many digits, and is at most `max`.
  int take_number(std::size_t length, int max) {
    const std::string_view digits = take_digits(length);
    const auto number = static_cast<int>(value_of(digits));
    require(digits.size() == length && number <= max);
    return number;
  }

  /// Takes a decimal point and its digits, if there is one. Returns them in nanoseconds.
  Int128 take_fraction() {
    if (!take_if(".")) return 0;

    std::string digits(take_digits(SIZE_MAX));
    require(!digits.empty() && digits.find_first_not_of('0', 9) == std::string::npos);
    digits.resize(9, '0');
    return value_of(digits);
  }

  /// Takes a part of a duration, such as "30M", if the next part has this `unit`. Returns it in nanoseconds.
  Int128 take_part(char unit, std::int64_t unit_ns) {
    constexpr std::size_t max_digits = 20;  // The sum of all parts then fits.
    TimeScanner ahead = *this;
    const std::string_view digits = ahead.take_digits(max_digits);
    const Int128 fraction_ns = unit_ns == second_ns ? ahead.take_fraction() : 0;
    if (digits.empty() || !ahead.take_if({&unit, 1})) return 0;

    *this = ahead;
    return value_of(digits) * unit_ns + fraction_ns;
  }

  void require(bool holds) { is_valid_ = is_valid_ && holds; }
  [[nodiscard]] bool is_at_end() const { return text_.empty(); }
  [[nodiscard]] bool is_valid() const { return is_valid_ && is_at_end(); }

 private:
  std::string_view take_digits(std::size_t max_length) {
    const std::string_view digits = text_.substr(0, std::min(text_.find_first_not_of("0123456789"), max_length));
    text_.remove_prefix(digits.size());
    return digits;
  }

  static Int128 value_of(std::string_view digits) {
    Int128 value = 0;
    for (const char digit : digits) value = value * 10 + (digit - '0');
    return value;
  }

  std::string_view text_;
  bool is_valid_ = true;
};

std::chrono::year_month_day take_date(TimeScanner& scanner) {
  const std::chrono::year year(scanner.take_number(4, 9999));
  scanner.take("-");
  const int month = scanner.take_number(2, 12);
  scanner.take("-");
  const std::chrono::year_month_day date = year / month / scanner.take_number(2, 31);

  scanner.require(date.ok());
  return date;
}

/// Returns "HH:MM" in nanoseconds.
std::int64_t take_hours_and_minutes(TimeScanner& scanner) {
  const int hours = scanner.take_number(2, 23);
  scanner.take(":");
  return hours * hour_ns + scanner.take_number(2, 59) * minute_ns;
}

/// Returns the offset from UTC in nanoseconds.
std::int64_t take_zone(TimeScanner& scanner) {
  if (scanner.take_if("Zz")) return 0;
  if (scanner.take_if("-")) return -take_hours_and_minutes(scanner);

  scanner.take("+");
  return take_hours_and_minutes(scanner);
}

std::optional<Duration> narrow_duration(std::optional<Int128> duration_ns) {
  if (!duration_ns || *duration_ns < INT64_MIN || *duration_ns > INT64_MAX) return std::nullopt;
  return Duration(static_cast<std::int64_t>(*duration_ns));
}

}  // namespace

std::optional<std::string> format_time_ns(Int128 time_ns, bool has_fraction) {
  using namespace std::chrono;
  constexpr Int128 first_day = sys_days(0y / 1 / 1).time_since_epoch().count();
  constexpr Int128 end_day = sys_days(10000y / 1 / 1).time_since_epoch().count();
  if (time_ns < first_day * day_ns || time_ns >= end_day * day_ns) return std::nullopt;

  // Count from the year 0, so that the divisions round down before 1970 too.
  const Int128 elapsed_ns = time_ns - first_day * day_ns;
  const year_month_day date{sys_days(days(static_cast<int>(first_day + elapsed_ns / day_ns)))};
  const hh_mm_ss time{nanoseconds(static_cast<std::int64_t>(elapsed_ns % day_ns))};

  const std::string fraction = has_fraction ? fmt::format(".{:09}", time.subseconds().count()) : "";
  return fmt::format("{:04}-{:02}-{:02}T{:02}:{:02}:{:02}{}Z", static_cast<int>(date.year()),
                     static_cast<unsigned>(date.month()), static_cast<unsigned>(date.day()), time.hours().count(),
                     time.minutes().count(), time.seconds().count(), fraction);
}

std::optional<Int128> parse_time_ns(std::string_view text) {
  TimeScanner scanner(text);
  const std::chrono::year_month_day date = take_date(scanner);
  scanner.take("Tt ");

  Int128 of_day_ns = take_hours_and_minutes(scanner);
  scanner.take(":");
  of_day_ns += Int128{scanner.take_number(2, 59)} * second_ns;
  of_day_ns += scanner.take_fraction();
  of_day_ns -= take_zone(scanner);

  if (!scanner.is_valid()) return std::nullopt;
  return Int128{std::chrono::sys_days(date).time_since_epoch().count()} * day_ns + of_day_ns;
}

std::string format_duration_ns(Int128 duration_ns) {
  const Int128 length_ns = duration_ns < 0 ? -duration_ns : duration_ns;
  const Int128 hours = length_ns / hour_ns;
  const Int128 minutes = length_ns % hour_ns / minute_ns;
  const Int128 rest_ns = length_ns % minute_ns;

  // RFC 3339 has no seconds directly after hours.
  std::string text = duration_ns < 0 ? "-PT" : "PT";
  if (hours != 0) text += fmt::format("{}H", hours);
  if (minutes != 0 || (hours != 0 && rest_ns != 0)) text += fmt::format("{}M", minutes);
  if (rest_ns == 0 && length_ns != 0) return text;

  text += fmt::format("{}.{:09}", rest_ns / second_ns, rest_ns % second_ns);
  text.resize(text.find_last_not_of('0') + 1);
  if (text.ends_with('.')) text.pop_back();
  return text + 'S';
}

std::optional<Int128> parse_duration_ns(std::string_view text) {
  TimeScanner scanner(text);
  const bool is_negative = scanner.take_if("-");
  if (!scanner.take_if("P") || scanner.is_at_end()) return std::nullopt;

  Int128 length_ns = scanner.take_part('W', 7 * day_ns);
  length_ns += scanner.take_part('D', day_ns);
  if (scanner.take_if("T")) {
    scanner.require(!scanner.is_at_end());
    length_ns += scanner.take_part('H', hour_ns);
    length_ns += scanner.take_part('M', minute_ns);
    length_ns += scanner.take_part('S', second_ns);
  }

  if (!scanner.is_valid()) return std::nullopt;
  return is_negative ? -length_ns : length_ns;
}

}  // namespace detail

std::string format_time(Time time) {
  return detail::format_time_ns(time.time_since_epoch().count(), /*has_fraction=*/true).value();
}

std::optional<Time> parse_time(std::string_view text) {
  const std::optional<Duration> since_epoch = detail::narrow_duration(detail::parse_time_ns(text));
  return since_epoch ? std::optional(Time(*since_epoch)) : std::nullopt;
}

std::string format_duration(Duration duration) {
  return detail::format_duration_ns(duration.count());
}

std::optional<Duration> parse_duration(std::string_view text) {
  return detail::narrow_duration(detail::parse_duration_ns(text));
}

}  // namespace lockstep
