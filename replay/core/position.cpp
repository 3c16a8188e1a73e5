// SPDX-License-Identifier: Apache-2.0
#include "replay/core/position.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <ctime>
#include <nlohmann/json.hpp>

#include "replay/core/record_printer.hpp"

namespace lockstep {

std::string Position::text() const {
  if (invocation) return "invocation " + invocation->text();
  if (batch == 0) return "the start of the journal";
  return fmt::format("seq {} (batch {}, {})", seq, batch, time_text(time_ns));
}

void to_json(nlohmann::json& out, const HistoryBreak& found) {
  out = {{"equal_batch", found.equal_batch}, {"equal_seq", found.equal_seq}, {"last_batch", found.last_batch}};
}

void from_json(const nlohmann::json& in, HistoryBreak& found) {
  in.at("equal_batch").get_to(found.equal_batch);
  in.at("equal_seq").get_to(found.equal_seq);
  in.at("last_batch").get_to(found.last_batch);
}

void to_json(nlohmann::json& out, const Position& position) {
  out = {{"batch", position.batch},
         {"seq", position.seq},
         {"time", time_text(position.time_ns)},
         {"ends_batch", position.ends_batch}};
  if (position.invocation) out["invocation"] = position.invocation->text();
}

std::optional<std::int64_t> parse_timestamp(std::string_view text) {
  using namespace std::chrono;
  std::string input(text);
  std::ranges::replace(input, ' ', 'T');
  if (!input.contains('T')) input += "T00:00";
  std::tm parts{};
  const char* rest = ::strptime(input.c_str(), "%Y-%m-%dT%H:%M", &parts);
  nanoseconds fraction{0};
  if (rest != nullptr && *rest == ':') {
    rest = ::strptime(rest, ":%S", &parts);
    if (rest != nullptr && *rest == '.') {
      for (nanoseconds digit = 100ms; *++rest >= '0' && *rest <= '9'; digit /= 10) fraction += (*rest - '0') * digit;
    }
  }
  if (rest != nullptr && *rest != '\0') rest = ::strptime(rest, "%z", &parts);
  const year_month_day date = year(parts.tm_year + 1900) / (parts.tm_mon + 1) / parts.tm_mday;
  const bool fits_in_64_bits = date.year() >= 1970y && date.year() < 2262y;
  if (rest == nullptr || *rest != '\0' || !date.ok() || !fits_in_64_bits) return std::nullopt;
  const seconds of_day = hours(parts.tm_hour) + minutes(parts.tm_min) + seconds(parts.tm_sec - parts.tm_gmtoff);
  return (sys_days(date) + of_day + fraction).time_since_epoch().count();
}

}  // namespace lockstep
