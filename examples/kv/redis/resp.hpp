// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Support for Redis clients. A program that passes `{.resp = resp::serve(application)}` to run() serves RESP2 and
/// RESP3 (https://redis.io/docs/latest/develop/reference/protocol-spec/) in addition to the native protocol.
/// translate() converts each command to one actor message, and render() converts the actor's reply to RESP. Replies are
/// sent in command order. examples/kv/README.md lists the built-in commands, such as PING and SELECT.
///
///     void translate(resp::Command& command) {
///       if (command.name() == "GET" && command.has_arguments(1))
///         command.ask<Get>(ref<Database>(command.database()), command.argument(0));
///     }
///     void render(const resp::Reply& reply, resp::Writer& out) {
///       if (const auto* bulk = reply.as<Bulk>()) out.bulk(bulk->value()->string_view());
///     }
///
/// Both functions run on a client I/O thread. They must not block and should leave application logic to the actor.
/// If either function throws, the client gets an error reply.

#include <algorithm>
#include <charconv>
#include <cstdint>
#include <optional>
#include <span>
#include <stdexcept>
#include <string>
#include <string_view>

#include "lockstep/address.hpp"
#include "lockstep/detail/codec_factory.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"

namespace lockstep::resp {

/// Parses a decimal integer as Redis does: without spaces, a plus sign or leading zeros.
[[nodiscard]] inline std::optional<std::int64_t> parse_integer(std::string_view text) {
  if (text.starts_with("-0") || (text.starts_with('0') && text.size() > 1)) return std::nullopt;
  std::int64_t value = 0;
  const auto [end, failed] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (failed != std::errc{} || end != text.data() + text.size()) return std::nullopt;
  return value;
}

/// Returns true if `word` equals `keyword`, ignoring the case of ASCII letters.
[[nodiscard]] inline bool is_keyword(std::string_view word, std::string_view keyword) {
  const auto upper = [](char c) { return c >= 'a' && c <= 'z' ? c - 'a' + 'A' : c; };
  return std::ranges::equal(word, keyword, {}, upper, upper);
}

/// The protocol version of a connection. A client chooses it with HELLO.
enum class Protocol : std::uint8_t { resp2 = 2, resp3 = 3 };

/// Appends RESP values to a client's output.
class Writer {
 public:
  explicit Writer(std::string& output, Protocol protocol = Protocol::resp2)
      : output_(output), is_resp3_(protocol == Protocol::resp3) {}

  /// Writes a simple string, which must not contain CR or LF.
  void simple(std::string_view text) { line('+', text); }
  /// Writes a one-line error. `text` starts with an upper-case code such as "ERR". CR and LF become spaces.
  void error(std::string_view text) {
    line('-', text);
    std::ranges::replace_if(
        std::span(output_).last(text.size() + 2).first(text.size()), [](char c) { return c == '\r' || c == '\n'; },
        ' ');
  }
  void integer(std::int64_t value) { number(':', value); }
  void bulk(std::string_view bytes) {
    number('$', static_cast<std::int64_t>(bytes.size()));
    output_.append(bytes).append("\r\n", 2);
  }
  void nil() { output_.append(is_resp3_ ? "_\r\n" : "$-1\r\n"); }
  /// Starts an array. The caller must then write `count` values.
  void array(std::size_t count) { number('*', static_cast<std::int64_t>(count)); }
  /// Starts a map, which is a flat array in RESP2. The caller must then write `count` pairs of key and value.
  void map(std::size_t count) { is_resp3_ ? number('%', static_cast<std::int64_t>(count)) : array(2 * count); }

 private:
  void line(char type, std::string_view text) {
    output_ += type;
    output_.append(text).append("\r\n", 2);
  }
  void number(char type, std::int64_t value) {
    char digits[24];
    digits[0] = type;
    char* const end = std::to_chars(digits + 1, digits + sizeof digits, value).ptr;
    output_.append(digits, static_cast<std::size_t>(end - digits)).append("\r\n", 2);
  }

  std::string& output_;
  bool is_resp3_;
};

/// A Redis command, valid during one call to translate(). Call ask() to forward it to an actor, or reply() to reply
/// immediately. If neither is called, the server treats it as a built-in or unknown command.
class Command {
 public:
  /// `arguments[0]` is the command name as sent. `name` is its upper-case form.
  Command(std::string_view name, std::span<const std::string_view> arguments, std::uint32_t database,
          MessageBuilder& builder, std::string& reply, Protocol protocol = Protocol::resp2)
      : name_(name),
        arguments_(arguments.subspan(1)),
        database_(database),
        builder_(builder),
        reply_(reply),
        protocol_(protocol) {}
  Command(const Command&) = delete;
  Command& operator=(const Command&) = delete;

  /// Returns the command name in upper case.
  [[nodiscard]] std::string_view name() const { return name_; }
  /// Returns the binary-safe arguments, excluding the name. They are valid for the lifetime of the Command.
  [[nodiscard]] std::span<const std::string_view> arguments() const { return arguments_; }
  /// Throws std::out_of_range if there is no such argument. Call has_arguments() first.
  [[nodiscard]] std::string_view argument(std::size_t index) const {
    if (index >= arguments_.size()) throw std::out_of_range("the command has no such argument");
    return arguments_[index];
  }
  /// Returns the database chosen with SELECT, initially 0.
  [[nodiscard]] std::uint32_t database() const { return database_; }

  /// Returns true if the argument count is in [min_count, max_count]. Otherwise replies with the standard Redis error.
  /// Inside MULTI, that error also aborts the transaction. Other errors become part of the reply to EXEC.
  [[nodiscard]] bool has_arguments(std::size_t min_count, std::size_t max_count) {
    if (arguments_.size() >= min_count && arguments_.size() <= max_count) return true;
    malformed_ = true;
    fail_arguments();
    return false;
  }
  [[nodiscard]] bool has_arguments(std::size_t count) { return has_arguments(count, count); }
  /// Parses an integer argument. If it is missing or invalid, replies with the standard Redis error and returns
  /// nullopt.
  [[nodiscard]] std::optional<std::int64_t> integer(std::size_t index) {
    if (index >= arguments_.size()) {
      fail_arguments();
      return std::nullopt;
    }
    if (const auto value = parse_integer(arguments_[index])) return value;
    reply().error("ERR value is not an integer or out of range");
    return std::nullopt;
  }

  /// Sends an `M` built from one argument per field. render() receives the reply. Call at most once per command.
  ///
  /// If the actor handles `M` with a Query, the command is not journaled. It is still linearizable, and sees the
  /// earlier commands of its connection and none of the later ones. A query of an actor that does not exist fails,
  /// unless the actor type declares `queries_initial_state`.
  template <Message M, class Actor, class Key, class... Args>
  void ask(Ref<Actor, Key> to, const Args&... fields) {
    static_assert(detail::check_accepted<Actor, M>());
    is_query_ = requires(const Actor& actor, const M& message, GlobalQuery& query) { actor.on(message, query); };
    to_ = to.address();
    message_type_ = message_id<M>;
    payload_ = builder_.encode<M>(fields...);
    asked_ = true;
  }
  template <Message M, class Actor, class Key>
  void ask(Ref<Actor, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { ask<M>(to, fields...); });
  }

  /// Returns a writer for replying immediately, without involving an actor.
  [[nodiscard]] Writer reply() {
    replied_ = true;
    return Writer(reply_, protocol_);
  }
  void fail_arguments() {
    std::string text = "ERR wrong number of arguments for '";
    for (const char c : name_) text += c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c;
    reply().error(text += "' command");
  }

  /// Sets a tag that render() receives as Reply::shape, for choosing among reply formats.
  void set_shape(std::uint32_t shape) { shape_ = shape; }

  // Accessors for the server's RESP protocol handler.
  [[nodiscard]] bool is_forwarded() const { return asked_ && !replied_; }
  [[nodiscard]] bool is_query() const { return is_query_; }
  [[nodiscard]] bool has_reply() const { return replied_; }
  [[nodiscard]] bool is_malformed() const { return malformed_; }
  [[nodiscard]] const Address& to() const { return to_; }
  [[nodiscard]] std::uint32_t message_type() const { return message_type_; }
  [[nodiscard]] std::span<const std::byte> payload() const { return payload_; }
  [[nodiscard]] std::uint32_t shape() const { return shape_; }

 private:
  std::string_view name_;
  std::span<const std::string_view> arguments_;
  std::uint32_t database_;
  MessageBuilder& builder_;
  std::string& reply_;
  Protocol protocol_;
  Address to_;
  std::uint32_t message_type_ = 0;
  std::span<const std::byte> payload_;
  std::uint32_t shape_ = 0;
  bool asked_ = false;
  bool is_query_ = false;
  bool replied_ = false;
  bool malformed_ = false;
};

/// An actor's reply to a command.
struct Reply {
  /// A value that the application attached to the command with Command::set_shape(). It tells the application's
  /// render() how to format this reply.
  std::uint32_t shape = 0;
  std::uint32_t message_type = 0;
  const std::byte* payload = nullptr;
  /// Set only in the reply to a MULTI/EXEC transaction. It is the index of the queued message whose result render()
  /// must write.
  std::optional<std::uint32_t> step = std::nullopt;

  /// Returns the reply as an `M`, or null if it has another type.
  template <Message M>
  [[nodiscard]] const M* as() const {
    return message_type == message_id<M> ? &decode<M>(payload) : nullptr;
  }
};

/// A message that translate() built for a command between MULTI and EXEC.
struct Queued {
  std::uint32_t message_type = 0;  ///< The message_id of the message.
  const std::byte* payload = nullptr;
};

/// The functions that convert Redis commands to messages, and the actors' replies to RESP values.
struct Application {
  void (*translate)(Command& command) = nullptr;
  /// Converts an actor's reply to RESP. Must write exactly one RESP value.
  void (*render)(const Reply& reply, Writer& out) = nullptr;
  std::uint32_t databases = 16;  ///< Number of databases available to SELECT.
  /// Enables MULTI and EXEC. The function must call exec.ask() with one message that contains all of `messages`, so
  /// that one handler runs them atomically. The messages have the same target, `actor`. render() is later called once
  /// for each message. A native client can send the combined message too, so open it only to those who may send each
  /// of its parts.
  void (*combine)(Command& exec, const Address& actor, std::span<const Queued> messages) = nullptr;
};

/// Returns the value of Program::resp that serves `application`.
[[nodiscard]] detail::CodecFactory serve(const Application& application);

}  // namespace lockstep::resp
