// SPDX-License-Identifier: Apache-2.0
#include "lobster.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <charconv>
#include <fstream>

#include "base/error.hpp"

namespace matching {
namespace {

using Type = LobsterMessage::Type;
using Parsed = std::expected<LobsterMessage, std::string>;

constexpr std::size_t field_count = 6;
constexpr std::int64_t second_ns = 1'000'000'000;

/// Parses all of `text`. Returns nullopt if it is invalid or out of range.
template <class Number>
std::optional<Number> parse_number(std::string_view text) {
  Number value{};
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (error != std::errc{} || end != text.data() + text.size()) return std::nullopt;
  return value;
}

/// Converts seconds such as "34200.017459617" to the nearest nanosecond. Digits after the ninth decimal are
/// floating-point noise in the file.
std::optional<std::int64_t> parse_time(std::string_view text) {
  constexpr std::uint32_t day_seconds = 86'400;
  constexpr std::size_t max_decimals = 9;
  const std::size_t point = text.find('.');
  const auto seconds = parse_number<std::uint32_t>(text.substr(0, point));
  if (!seconds || *seconds > day_seconds) return std::nullopt;
  const std::int64_t time_ns = *seconds * second_ns;
  if (point == std::string_view::npos) return time_ns;
  const std::string_view decimals = text.substr(point + 1);
  if (decimals.empty() || decimals.find_first_not_of("0123456789") != std::string_view::npos) return std::nullopt;
  std::int64_t fraction_ns = 0;
  for (std::size_t i = 0; i < max_decimals; ++i)
    fraction_ns = fraction_ns * 10 + (i < decimals.size() ? decimals[i] - '0' : 0);
  const bool rounds_up = decimals.size() > max_decimals && decimals[max_decimals] >= '5';
  return time_ns + fraction_ns + (rounds_up ? 1 : 0);
}

/// Splits a line at commas. Returns nullopt if the field count is wrong.
std::optional<std::array<std::string_view, field_count>> fields_of(std::string_view line) {
  const auto count = static_cast<std::size_t>(std::ranges::count(line, ',')) + 1;
  if (count != field_count && count != field_count + 1) return std::nullopt;
  std::array<std::string_view, field_count> fields;
  for (std::string_view& field : fields) {
    const std::size_t comma = line.find(',');
    field = line.substr(0, comma);
    if (comma != std::string_view::npos) line.remove_prefix(comma + 1);
  }
  return fields;
}

/// Checks field ranges. Returns an error message, or an empty string if the message is valid.
std::string validate(const LobsterMessage& message) {
  switch (message.type) {
    case Type::new_order:
    case Type::partial_cancel:
    case Type::deletion:
    case Type::execution:
      if (message.order < 1) return fmt::format("order {} is not positive", message.order);
      if (message.size < 1 || message.size > largest_quantity)
        return fmt::format("size {} must be between 1 and {}", message.size, largest_quantity);
      if (message.price < 1 || message.price > largest_price.units())
        return fmt::format("price {} must be between 1 and {}", message.price, largest_price.units());
      return {};
    case Type::hidden_execution:
    case Type::cross:
      return {};
    case Type::halt:
      if (message.price < -1 || message.price > 1)
        return fmt::format("price {} of a trading halt must be -1, 0 or 1", message.price);
      return {};
  }
  return fmt::format("type {} must be between 1 and 7", static_cast<unsigned>(message.type));
}

Side side_of(std::int8_t direction) {
  return direction > 0 ? Side::Buy : Side::Sell;
}

}  // namespace

Parsed parse_lobster(std::string_view line) {
  if (line.ends_with('\r')) line.remove_suffix(1);
  const auto fields = fields_of(line);
  if (!fields) return std::unexpected("expected six fields: time, type, order, size, price, direction");
  const auto bad = [&](const char* name, std::size_t field) {
    return std::unexpected(fmt::format("invalid {} '{}'", name, (*fields)[field]));
  };
  const auto time_ns = parse_time((*fields)[0]);
  if (!time_ns) return bad("time", 0);
  const auto type = parse_number<std::uint8_t>((*fields)[1]);
  if (!type) return bad("type", 1);
  const auto order = parse_number<std::int64_t>((*fields)[2]);
  if (!order) return bad("order", 2);
  const auto size = parse_number<std::uint32_t>((*fields)[3]);
  if (!size) return bad("size", 3);
  const auto price = parse_number<std::int64_t>((*fields)[4]);
  if (!price) return bad("price", 4);
  const auto direction = parse_number<std::int8_t>((*fields)[5]);
  if (!direction || (*direction != 1 && *direction != -1)) return bad("direction", 5);
  const LobsterMessage message{*time_ns, static_cast<Type>(*type), *order, *size, *price, *direction};
  if (std::string fault = validate(message); !fault.empty()) return std::unexpected(std::move(fault));
  return message;
}

std::string format_lobster(const LobsterMessage& message) {
  return fmt::format("{}.{:09},{},{},{},{},{}", message.time_ns / second_ns, message.time_ns % second_ns,
                     static_cast<unsigned>(message.type), message.order, message.size, message.price,
                     static_cast<int>(message.direction));
}

lockstep::Result<std::vector<LobsterMessage>> read_lobster(const std::string& path) {
  constexpr std::size_t max_reported = 10;
  std::ifstream file(path);
  if (!file) return lockstep::system_failure("open", path, errno);
  std::vector<LobsterMessage> messages;
  std::string bad;
  std::size_t bad_lines = 0;
  std::string line;
  for (std::size_t number = 1; std::getline(file, line); ++number) {
    Parsed parsed = parse_lobster(line);
    if (parsed && !messages.empty() && parsed->time_ns < messages.back().time_ns)
      parsed = std::unexpected("time is earlier than on the previous line");
    if (parsed) {
      messages.push_back(*parsed);
    } else if (++bad_lines <= max_reported) {
      bad += fmt::format("{}{}:{}: {}", bad.empty() ? "" : "\n", path, number, parsed.error());
    }
  }
  if (file.bad()) return lockstep::fail(lockstep::ErrorCode::io, fmt::format("I/O error while reading {}", path));
  if (bad_lines == 0) return messages;
  if (bad_lines > max_reported) bad += fmt::format("\nand {} more lines", bad_lines - max_reported);
  return lockstep::fail(lockstep::ErrorCode::usage, bad);
}

std::optional<BookMessage> to_book(const LobsterMessage& message) {
  using Kind = BookMessage::Kind;
  const OrderKey key{resting_account, static_cast<std::uint64_t>(message.order)};
  const Side side = side_of(message.direction);
  switch (message.type) {
    case Type::new_order:
      return BookMessage{Kind::enter, {key, side, OrderKind::Limit, Price::of_units(message.price), message.size}};
    case Type::partial_cancel:
      return BookMessage{Kind::reduce, {.key = key}, message.size};
    case Type::deletion:
      return BookMessage{Kind::cancel, {.key = key}};
    case Type::execution:
      return BookMessage{Kind::execute, {.key = key}, message.size};
    case Type::hidden_execution:
    case Type::cross:
      return std::nullopt;
    case Type::halt:
      return BookMessage{message.price == -1 ? Kind::halt : Kind::resume};
  }
  return std::nullopt;
}

std::optional<LobsterMessage> from_report(const ExecutionReport& report) {
  const auto line = [&](Type type, std::uint64_t order, Side resting) {
    return LobsterMessage{report.time_ns(),
                          type,
                          static_cast<std::int64_t>(order),
                          static_cast<std::uint32_t>(report.quantity()),
                          Price(report.price()).units(),
                          static_cast<std::int8_t>(resting == Side::Buy ? 1 : -1)};
  };
  switch (report.event()) {
    case Event::Entered:
      return line(Type::new_order, report.order(), report.side());
    case Event::Traded:
      return line(Type::execution, report.resting_order(), opposite(report.side()));
    case Event::Reduced:
      return line(Type::partial_cancel, report.order(), report.side());
    case Event::Cancelled:
      if (report.reason() != Reason::None) return std::nullopt;  // The order never entered the book.
      return line(Type::deletion, report.order(), report.side());
    case Event::Refused:
      return std::nullopt;
    case Event::Halted:
    case Event::Resumed:
      return LobsterMessage{report.time_ns(), Type::halt, 0, 0, report.event() == Event::Halted ? -1 : 1, -1};
  }
  return std::nullopt;
}

std::vector<OrderKey> StaleOrders::before(const LobsterMessage& message) {
  std::vector<OrderKey> stale;
  const auto known = open_.find(message.order);
  if (known == open_.end() && message.type == Type::new_order) {
    const std::int64_t rank = -message.direction * message.price;
    auto contra = message.direction > 0 ? ranked_.lower_bound({0, 0}) : ranked_.begin();
    while (contra != ranked_.end() && contra->first <= -rank) {
      const std::int64_t order = (contra++)->second;
      stale.push_back({resting_account, static_cast<std::uint64_t>(order)});
      erase(order);
    }
    open_[message.order] = {rank, message.size};
    ranked_.emplace(rank, message.order);
  } else if (known != open_.end()) {
    std::uint32_t& size = known->second.size;
    if (message.type == Type::partial_cancel || message.type == Type::execution) size -= std::min(size, message.size);
    if (message.type == Type::deletion || size == 0) erase(message.order);
  }
  return stale;
}

void StaleOrders::erase(std::int64_t order) {
  ranked_.erase({open_.at(order).rank, order});
  open_.erase(order);
}

}  // namespace matching
