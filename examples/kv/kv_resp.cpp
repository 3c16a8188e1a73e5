// SPDX-License-Identifier: Apache-2.0
#include "kv_resp.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <limits>
#include <optional>
#include <string_view>

#include "kv.hpp"

namespace kv {
namespace {

using lockstep::resp::Command;
using lockstep::resp::is_keyword;
using lockstep::resp::Reply;
using lockstep::resp::Writer;

constexpr std::size_t any_number = std::numeric_limits<std::size_t>::max();

/// Several Redis commands use the same actor message. A Shape tells render() which of them a reply belongs to.
enum Shape : std::uint32_t { for_set, for_setnx, for_setex, for_psetex, for_expire, for_pexpire };
constexpr std::array command_names{"set", "setnx", "setex", "psetex", "expire", "pexpire"};

lockstep::Ref<Database> database(const Command& command) {
  return lockstep::ref<Database>(command.database());
}

void invalid_expiry(Writer out, std::uint32_t shape) {
  out.error(fmt::format("ERR invalid expire time in '{}' command", command_names.at(shape)));
}

/// Parses argument `index` as a time in units of `unit_ms` and returns milliseconds. Replies with an error if the value
/// is below `lowest` or overflows.
std::optional<std::int64_t> parse_ms(Command& command, std::size_t index, std::int64_t unit_ms, std::int64_t lowest) {
  const auto value = command.integer(index);
  if (!value) return std::nullopt;
  if (std::int64_t ms = 0; *value >= lowest && !__builtin_mul_overflow(*value, unit_ms, &ms)) return ms;
  invalid_expiry(command.reply(), command.shape());
  return std::nullopt;
}

/// Translates `SET key value [NX | XX] [GET] [EX time | PX time | EXAT time | PXAT time | KEEPTTL]`.
void set(Command& command) {
  if (!command.has_arguments(2, any_number)) return;
  auto condition = Condition::Always;
  bool want_old = false;
  std::string_view expiry;  // The expiry option, in upper case. It may be repeated but not combined with another.
  std::size_t time_index = 0;
  for (std::size_t i = 2; i < command.arguments().size(); ++i) {
    const std::string_view word = command.argument(i);
    const auto takes = [&](std::string_view option) {
      if (expiry.empty() && is_keyword(word, option)) expiry = option;
      return expiry == option && is_keyword(word, option);
    };
    if (i + 1 < command.arguments().size() && (takes("EX") || takes("PX") || takes("EXAT") || takes("PXAT"))) {
      time_index = ++i;
    } else if (is_keyword(word, "NX") && condition != Condition::IfPresent) {
      condition = Condition::IfMissing;
    } else if (is_keyword(word, "XX") && condition != Condition::IfMissing) {
      condition = Condition::IfPresent;
    } else if (is_keyword(word, "GET")) {
      want_old = true;
    } else if (!takes("KEEPTTL")) {
      return command.reply().error("ERR syntax error");
    }
  }
  if (const auto ttl_ms = time_index == 0 ? 0 : parse_ms(command, time_index, expiry[0] == 'E' ? 1000 : 1, 1))
    command.ask<Set>(database(command), command.argument(0), command.argument(1), *ttl_ms, expiry == "KEEPTTL",
                     condition, want_old, expiry.ends_with("AT"));
}

/// Translates `SETEX key seconds value` and `PSETEX key milliseconds value`.
void set_with_ttl(Command& command, Shape shape) {
  if (!command.has_arguments(3)) return;
  command.set_shape(shape);
  if (const auto ttl_ms = parse_ms(command, 1, shape == for_setex ? 1000 : 1, 1))
    command.ask<Set>(database(command), command.argument(0), command.argument(2), *ttl_ms, false, Condition::Always,
                     false, false);
}

void set_plain(Command& command, Shape shape, Condition condition, bool want_old) {
  if (!command.has_arguments(2)) return;
  command.set_shape(shape);
  command.ask<Set>(database(command), command.argument(0), command.argument(1), 0, false, condition, want_old, false);
}

void mset(Command& command) {
  if (!command.has_arguments(2, any_number)) return;
  if (command.arguments().size() % 2 != 0) return command.fail_arguments();
  command.ask<Mset>(database(command), command.arguments());
}

template <class M>
void on_keys(Command& command) {
  if (command.has_arguments(1, any_number)) command.ask<M>(database(command), command.arguments());
}

template <class M, class... Args>
void on_key(Command& command, const Args&... args) {
  if (command.has_arguments(1)) command.ask<M>(database(command), command.argument(0), args...);
}

void increment(Command& command, std::int64_t sign) {
  if (!command.has_arguments(2)) return;
  const auto by = command.integer(1);
  if (!by) return;
  if (sign < 0 && *by == std::numeric_limits<std::int64_t>::min())
    return command.reply().error("ERR decrement would overflow");
  command.ask<IncrBy>(database(command), command.argument(0), *by * sign);
}

/// Translates `EXPIRE key seconds [NX | XX | GT | LT]` and PEXPIRE.
void expire(Command& command, Shape shape) {
  if (!command.has_arguments(2, any_number)) return;
  constexpr std::array options{"NX", "XX", "GT", "LT"};
  std::array<bool, options.size()> given{};
  for (const std::string_view word : command.arguments().subspan(2)) {
    const auto found = std::ranges::find_if(options, [&](const char* option) { return is_keyword(word, option); });
    if (found == options.end()) return command.reply().error(fmt::format("ERR Unsupported option {}", word));
    given[static_cast<std::size_t>(found - options.begin())] = true;
  }
  const auto [nx, xx, gt, lt] = given;
  if (nx && (xx || gt || lt))
    return command.reply().error("ERR NX and XX, GT or LT options at the same time are not compatible");
  if (gt && lt) return command.reply().error("ERR GT and LT options at the same time are not compatible");
  command.set_shape(shape);
  if (const auto ttl_ms = parse_ms(command, 1, shape == for_expire ? 1000 : 1, INT64_MIN))
    command.ask<Expire>(database(command), command.argument(0), *ttl_ms, nx, xx, gt, lt);
}

void flush(Command& command) {
  const auto words = command.arguments();
  if (words.empty() || (words.size() == 1 && (is_keyword(words[0], "SYNC") || is_keyword(words[0], "ASYNC"))))
    return command.ask<Flush>(database(command));
  command.reply().error("ERR syntax error");
}

void translate(Command& command) {
  const std::string_view name = command.name();
  if (name == "GET") return on_key<Get>(command);
  if (name == "SET") return set(command);
  if (name == "INCR") return on_key<IncrBy>(command, std::int64_t{1});
  if (name == "MSET") return mset(command);
  if (name == "MGET") return on_keys<Mget>(command);
  if (name == "DEL" || name == "UNLINK") return on_keys<Del>(command);
  if (name == "EXISTS") return on_keys<Exists>(command);
  if (name == "INCRBY") return increment(command, 1);
  if (name == "DECRBY") return increment(command, -1);
  if (name == "DECR") return on_key<IncrBy>(command, std::int64_t{-1});
  if (name == "EXPIRE") return expire(command, for_expire);
  if (name == "PEXPIRE") return expire(command, for_pexpire);
  if (name == "PERSIST") return on_key<Persist>(command);
  if (name == "TTL") return on_key<Ttl>(command, Unit::Seconds);
  if (name == "PTTL") return on_key<Ttl>(command, Unit::Milliseconds);
  if (name == "SETEX") return set_with_ttl(command, for_setex);
  if (name == "PSETEX") return set_with_ttl(command, for_psetex);
  if (name == "SETNX") return set_plain(command, for_setnx, Condition::IfMissing, false);
  if (name == "GETSET") return set_plain(command, for_set, Condition::Always, true);
  if (name == "FLUSHDB") return flush(command);
  if (name == "DBSIZE" && command.has_arguments(0)) command.ask<Size>(database(command));
}

void combine(Command& exec, const lockstep::Address& actor, std::span<const lockstep::resp::Queued> messages) {
  const auto step = [](const lockstep::resp::Queued& message) {
    const void* request = flatbuffers::GetRoot<flatbuffers::Table>(message.payload);
    return lockstep::table<Step>(Requests::tag_of(message.message_type), request);
  };
  const auto to = lockstep::ref<Database>(actor.key);
  if (std::ranges::all_of(messages, Requests::is_read_only, &lockstep::resp::Queued::message_type))
    return exec.ask<ReadOnlyTransaction>(to, std::views::transform(messages, step));
  exec.ask<Transaction>(to, std::views::transform(messages, step));
}

void render_values(const Values& values, Writer& out) {
  out.array(values.values()->size());
  for (flatbuffers::uoffset_t i = 0; i < values.values()->size(); ++i) {
    if (values.present()->Get(i) != 0) {
      out.bulk(values.values()->Get(i)->string_view());
    } else {
      out.nil();
    }
  }
}

/// Returns the reply to one command as an `M`, or null if it has another type.
template <class M>
const M* as(const Reply& reply) {
  return reply.step ? reply.as<Results>()->steps()->Get(*reply.step)->response_as<M>() : reply.as<M>();
}

void render(const Reply& reply, Writer& out) {
  const bool integer = reply.shape == for_setnx;
  if (const auto* bulk = as<Bulk>(reply)) return out.bulk(bulk->value()->string_view());
  if (as<Ok>(reply) != nullptr) return integer ? out.integer(1) : out.simple("OK");
  if (as<Nil>(reply) != nullptr) return integer ? out.integer(0) : out.nil();
  if (const auto* number = as<Integer>(reply)) return out.integer(number->value());
  if (const auto* values = as<Values>(reply)) return render_values(*values, out);
  const Fault fault = as<Failure>(reply)->fault();
  if (fault == Fault::InvalidExpiry) return invalid_expiry(out, reply.shape);
  out.error(fault == Fault::Overflow ? "ERR increment or decrement would overflow"
                                     : "ERR value is not an integer or out of range");
}

}  // namespace

const lockstep::resp::Application resp_application{
    .translate = translate, .render = render, .databases = databases, .combine = combine};

}  // namespace kv
