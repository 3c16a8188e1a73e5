// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/date_header.hpp"

#include <fmt/format.h>

#include <chrono>

namespace lockstep::http {

// strftime() would use the application's locale, and gmtime_r() takes a lock.
[[gnu::cold]] void DateHeader::format(std::int64_t unix_s) {
  namespace chrono = std::chrono;
  constexpr std::string_view weekdays[] = {"Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"};
  constexpr std::string_view months[] = {"Jan", "Feb", "Mar", "Apr", "May", "Jun",
                                         "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"};
  const chrono::sys_seconds time{chrono::seconds(unix_s)};
  const chrono::sys_days day = chrono::floor<chrono::days>(time);
  const chrono::year_month_day date(day);
  const chrono::hh_mm_ss clock(time - day);

  fmt::format_to_n(line_.data(), line_.size(), "Date: {}, {:02} {} {} {:02}:{:02}:{:02} GMT\r\n",
                   weekdays[chrono::weekday(day).c_encoding()], static_cast<unsigned>(date.day()),
                   months[static_cast<unsigned>(date.month()) - 1], static_cast<int>(date.year()),
                   clock.hours().count(), clock.minutes().count(), clock.seconds().count());
  unix_s_ = unix_s;
}

}  // namespace lockstep::http
