// SPDX-License-Identifier: Apache-2.0
// The functions of lockstep/client.h. Only liblockstep_client.so contains this file.

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <exception>
#include <new>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/error.hpp"
#include "base/text.hpp"
#include "clients/cpp/core.hpp"
#include "lockstep/client.h"
#include "lockstep/detail/assert.hpp"

namespace lockstep {

// A library must not end its host's process. The exception disables only the client.
void assertion_failed(const char* /*condition*/, const char* cause, const char* /*file*/, int /*line*/) {
  throw std::runtime_error(cause);
}

namespace client {
namespace {

std::unexpected<ClientError> misuse(std::string message) {
  return std::unexpected(make_error(ClientError::Kind::misuse, std::move(message)));
}

struct Settings {
  ClientOptions options;
  bool has_nodes = false;
  bool uses_json = true;
};

// Each overload returns the form that a value must have, or nullptr if it has stored the value.

const char* assign(std::string& option, std::string_view value) {
  option = value;
  return nullptr;
}

const char* assign(bool& option, std::string_view value) {
  if (value != "true" && value != "false") return "true or false";
  option = value == "true";
  return nullptr;
}

const char* assign(std::uint16_t& option, std::string_view value) {
  const auto number = parse_decimal<std::uint16_t>(value);
  option = number.value_or(option);
  return number ? nullptr : "a number up to 65535";
}

const char* assign(std::chrono::milliseconds& option, std::string_view value) {
  const auto number = parse_decimal<std::uint32_t>(value);
  if (!number) return "a number of milliseconds";
  option = std::chrono::milliseconds(*number);
  return nullptr;
}

const char* assign_nodes(Settings& settings, std::string_view list) {
  std::vector<NodeAddress> nodes;
  for (std::size_t begin = 0, end = 0; begin <= list.size(); begin = end + 1) {
    end = std::min(list.find(',', begin), list.size());
    const std::string_view text = list.substr(begin, end - begin);
    const auto address = is_local(text) ? NodeAddress{std::string(text)} : parse_host_and_port(text);
    if (!address) return "HOST:PORT or ipc:PATH, or several of them with commas";
    nodes.push_back(*address);
  }
  settings.options.host = nodes.front().host;
  settings.options.port = nodes.front().port;
  settings.options.others.assign(nodes.begin() + 1, nodes.end());
  settings.has_nodes = true;
  return nullptr;
}

const char* assign_payloads(Settings& settings, std::string_view value) {
  if (value != "json" && value != "flatbuffers") return "json or flatbuffers";
  settings.uses_json = value == "json";
  return nullptr;
}

/// A token often comes from a file or from the output of a command.
std::string_view without_line_end(std::string_view token) {
  return token.substr(0, token.find_last_not_of(" \r\n") + 1);
}

/// Returns nothing if there is no such option.
std::optional<const char*> assign_option(Settings& settings, std::string_view name, std::string_view value) {
  ClientOptions& options = settings.options;
  if (name == "nodes") return assign_nodes(settings, value);
  if (name == "payloads") return assign_payloads(settings, value);
  if (name == "token") return assign(options.security.token, without_line_end(value));
  if (name == "tls") return assign(options.security.tls, value);
  if (name == "authority") return assign(options.security.authority, value);
  if (name == "certificate") return assign(options.security.certificate, value);
  if (name == "key") return assign(options.security.key, value);
  if (name == "server_name") return assign(options.security.server_name, value);
  if (name == "allow_plaintext_token") return assign(options.security.allow_plaintext_token, value);
  if (name == "discover") return assign(options.discover, value);
  if (name == "seq") return assign(options.seq, value);
  if (name == "min_release") return assign(options.min_release, value);
  if (name == "request_timeout_ms") return assign(options.request_timeout, value);
  if (name == "connect_timeout_ms") return assign(options.connect_timeout, value);
  if (name == "silence_timeout_ms") return assign(options.silence_timeout, value);
  if (name == "session_timeout_ms") return assign(options.session_timeout, value);
  if (name == "watch_interval_ms") return assign(options.watch_interval, value);
  return std::nullopt;
}

/// Appends a slash and `part`, which it percent-encodes (RFC 3986).
void append_path_part(std::string& path, std::string_view part) {
  constexpr std::string_view digits = "0123456789ABCDEF";
  path += '/';
  for (const char c : part) {
    const auto byte = static_cast<unsigned char>(c);
    if ((c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' || c == '-')
      path += c;
    else
      path += {'%', digits[byte >> 4U], digits[byte & 15U]};
  }
}

std::int32_t executed_of(ClientError::Kind kind) {
  using enum ClientError::Kind;
  if (kind == incomplete || kind == reply_lost) return LOCKSTEP_EXECUTED_YES;
  const bool has_no_effect = kind == unreachable || kind == rejected || kind == trapped || kind == misuse;
  return has_no_effect ? LOCKSTEP_EXECUTED_NO : LOCKSTEP_EXECUTED_UNKNOWN;
}

std::int32_t event_kind_of(SubscriptionItem::Kind kind) {
  using enum SubscriptionItem::Kind;
  if (kind == start) return LOCKSTEP_STARTED;
  if (kind == event) return LOCKSTEP_ITEM;
  if (kind == gap) return LOCKSTEP_GAP;
  return kind == reset ? LOCKSTEP_RESET : LOCKSTEP_ENDED;
}

/// A lockstep_event, and the memory that it points to.
class OwnedEvent {
 public:
  const lockstep_event* assign(AsyncClient::Completion&& done) {
    if (done.result) {
      const bool is_refusal = done.result->is_refusal();
      fill(is_refusal ? LOCKSTEP_REFUSAL : LOCKSTEP_REPLY, done.request, std::move(*done.result), {});
      event_.executed = is_refusal ? LOCKSTEP_EXECUTED_NO : LOCKSTEP_EXECUTED_YES;
    } else {
      fill(LOCKSTEP_FAILED, done.request, {}, std::move(done.result.error()));
      event_.executed = executed_of(error_.kind);
    }
    return &event_;
  }
  const lockstep_event* assign(SubscriptionItem&& item) {
    fill(event_kind_of(item.kind), item.subscription, std::move(item.message), std::move(item.error));
    position_[item.position.text(position_).size()] = '\0';
    event_.position = position_.data();
    return &event_;
  }
  const lockstep_event* assign_token_expiry() {
    fill(LOCKSTEP_TOKEN_EXPIRED, 0, {}, {});
    return &event_;
  }

 private:
  void fill(std::int32_t kind, std::uint64_t id, Reply message, ClientError error) {
    alignas(16) static constexpr char empty[] = "";
    message_ = std::move(message);
    error_ = std::move(error);
    const std::span<const std::byte> payload = message_.payload();
    event_ = {.kind = kind,
              .executed = LOCKSTEP_EXECUTED_NO,
              .id = static_cast<std::int64_t>(id),
              .seq = kind == LOCKSTEP_FAILED ? error_.seq : message_.seq(),
              .payload = payload.empty() ? empty : reinterpret_cast<const char*>(payload.data()),
              .payload_bytes = static_cast<std::uint32_t>(payload.size()),
              .message_type = message_.message_type(),
              .position = empty,
              .error = error_.message.c_str(),
              .error_code = static_cast<std::uint32_t>(error_.code),
              .retry_after_ms = static_cast<std::uint32_t>(error_.retry_after.count())};
  }

  lockstep_event event_ = {};
  Reply message_;
  ClientError error_;
  StreamPosition::TextBuffer position_ = {};
};

// Bindings in other languages repeat this layout.
static_assert(sizeof(lockstep_event) == 64 && offsetof(lockstep_event, id) == 8 && offsetof(lockstep_event, seq) == 16);
static_assert(offsetof(lockstep_event, payload) == 24 && offsetof(lockstep_event, message_type) == 36);
static_assert(offsetof(lockstep_event, position) == 40 && offsetof(lockstep_event, error_code) == 56);

/// The arguments that name an actor, and one of its messages or streams.
struct Target {
  const char* actor;
  std::uint64_t key;
  const char* string_key;
  const char* name;
};

/// The state behind a lockstep_client.
class CClient {
 public:
  ClientResult<int> set_option(const char* name, const char* value) {
    if (name == nullptr || value == nullptr) return misuse("the name and the value of an option must not be NULL");
    if (core_) return replace_token(name, without_line_end(value));
    const std::optional<const char*> form = assign_option(settings_, name, value);
    if (!form) return misuse(fmt::format("unknown option '{}'; see lockstep/client.h", name));
    if (*form != nullptr) return misuse(fmt::format("invalid value '{}' of the option {}; use {}", value, name, *form));
    return 0;
  }

  ClientResult<int> start() {
    if (core_) return misuse("the client has already started");
    if (!settings_.has_nodes) return misuse("the client has no address; set the option nodes");
    ClientSecurity& security = settings_.options.security;
    if (!security.token.empty()) security.current_token = [&security] { return security.token; };
    Channel::Shared shared = LOCKSTEP_TRY(prepare_channels(settings_.options));
    shared.uses_json = settings_.uses_json;
    core_.emplace(std::move(shared));
    return 0;
  }

  /// Ends the session. Returns false if the client belongs to another process.
  bool close() {
    if (!core_) return true;
    if (!core_->require_owner()) return false;
    core_->requests().close();
    return true;
  }

  ClientResult<Core*> core() {
    if (!core_) return misuse("the client has not started; call lockstep_start()");
    LOCKSTEP_TRY(core_->require_owner());
    return &*core_;
  }

  ClientResult<std::uint64_t> send(std::int32_t how, const Target& target, const void* payload, std::uint32_t bytes) {
    RequestChannel& requests = LOCKSTEP_TRY(core())->requests();
    if (how != LOCKSTEP_REQUEST && how != LOCKSTEP_QUERY && how != LOCKSTEP_STALE_QUERY)
      return misuse("`how` must be LOCKSTEP_REQUEST, LOCKSTEP_QUERY or LOCKSTEP_STALE_QUERY");
    wire::FrameHeader header{.kind = how == LOCKSTEP_REQUEST ? wire::FrameKind::request : wire::FrameKind::query,
                             .flags = how == LOCKSTEP_STALE_QUERY ? wire::flag_stale : std::uint8_t{0}};
    const auto encoded = LOCKSTEP_TRY(encode(header, target, payload, bytes));
    return requests.send(header, encoded, std::chrono::steady_clock::now());
  }

  ClientResult<std::uint64_t> subscribe(const Target& target, std::string_view from) {
    Subscriber& subscriber = LOCKSTEP_TRY(core())->subscriber();
    const std::optional<SubscriptionStart> start = parse_subscription_start(from);
    if (!start) return misuse(fmt::format("invalid start '{}'; use end, oldest or the position of an event", from));
    wire::FrameHeader header{.kind = wire::FrameKind::subscribe};
    const auto encoded = LOCKSTEP_TRY(encode(header, target, nullptr, 0));
    return subscriber.add(header, encoded, *start, std::chrono::steady_clock::now());
  }

  ClientResult<std::uint64_t> watch(const Target& target, const void* payload, std::uint32_t bytes) {
    Subscriber& subscriber = LOCKSTEP_TRY(core())->subscriber();
    wire::FrameHeader header{.kind = wire::FrameKind::watch};
    const auto encoded = LOCKSTEP_TRY(encode(header, target, payload, bytes));
    return subscriber.add(header, encoded, StreamPosition{}, std::chrono::steady_clock::now());
  }

  ClientResult<bool> process(std::int32_t timeout_ms) {
    LOCKSTEP_TRY(core());
    Instant now = std::chrono::steady_clock::now();
    const Instant end = timeout_ms < 0 ? Instant::max() : now + std::chrono::milliseconds(timeout_ms);
    for (;; now = std::chrono::steady_clock::now()) {
      core_->process(now);
      if (has_event() || now >= end) return has_event();
      core_->wait(end);
    }
  }

  ClientResult<int> timeout_ms() {
    LOCKSTEP_TRY(core());
    return has_event() ? 0 : poll_timeout_ms(core_->deadline());
  }

  ClientResult<const lockstep_event*> next_event() {
    LOCKSTEP_TRY(core());
    if (must_report_token()) {
      has_reported_token_ = true;
      return event_.assign_token_expiry();
    }
    if (auto done = core_->requests().next_completion()) return event_.assign(std::move(*done));
    if (auto item = core_->subscriber().next_item()) return event_.assign(std::move(*item));
    return nullptr;
  }

 private:
  ClientResult<int> replace_token(std::string_view name, std::string_view token) {
    Channel::Shared& shared = LOCKSTEP_TRY(core())->shared();
    ClientSecurity& security = settings_.options.security;
    if (name != "token" || security.token.empty())
      return misuse(fmt::format("set the option {} before lockstep_start()", name));
    if (token.empty() || token.size() > max_token_bytes)
      return misuse(fmt::format("a token must have from 1 to {} bytes", max_token_bytes));
    if (security.token != token) {
      core_->requests().channel().invalidate_token();
      core_->subscriber().channel().invalidate_token();
    }
    security.token = token;
    shared.lacks_token = has_reported_token_ = false;
    return 0;
  }

  [[nodiscard]] bool must_report_token() { return core_->shared().lacks_token && !has_reported_token_; }
  [[nodiscard]] bool has_event() {
    return must_report_token() || core_->requests().has_completion() || core_->subscriber().has_item();
  }

  /// Completes `header`, and returns the bytes that name the target and hold the message. They are valid until the next
  /// call.
  ClientResult<std::span<const std::byte>> encode(wire::FrameHeader& header, const Target& target, const void* payload,
                                                  std::uint32_t bytes) {
    constexpr std::uint32_t largest_bytes = 65U << 20U;  // No node can be configured to accept more.
    if (target.actor == nullptr || target.name == nullptr || (payload == nullptr && bytes != 0))
      return misuse("the actor, the message or stream, and the payload must not be NULL");
    if (bytes > largest_bytes) return misuse("message exceeds the node's payload limit");
    const StringKey key = StringKey::of(target.string_key != nullptr ? target.string_key : "");
    if (target.string_key != nullptr && key.empty())
      return misuse(fmt::format("a string key must have from 1 to {} bytes", max_key_bytes));
    const std::string_view message(static_cast<const char*>(payload), bytes);
    if (!settings_.uses_json) {
      header.message_type = name_id(target.name);
      const Address actor{.type = name_id(target.actor), .key = target.key, .string_key = key};
      return address_frame(header, actor, std::as_bytes(std::span(message)), scratch_);
    }
    const bool is_stream = header.kind == wire::FrameKind::subscribe;
    text_ = "/v1";
    append_path_part(text_, target.actor);
    append_path_part(text_, key.empty() ? fmt::format_int(target.key).c_str() : key.view());
    if (is_stream) text_ += "/streams";
    append_path_part(text_, target.name);
    if (!is_stream) text_.append("\n").append(message.empty() ? "{}" : message);
    return std::as_bytes(std::span(text_));
  }

  Settings settings_;
  std::optional<Core> core_;
  OwnedEvent event_;
  bool has_reported_token_ = false;
  std::string text_;  // This and the next buffer are for encode().
  std::vector<std::byte> scratch_;
};

}  // namespace
}  // namespace client
}  // namespace lockstep

using lockstep::ClientResult;
using lockstep::client::CClient;

struct lockstep_client {
  CClient state;
  bool is_broken = false;  ///< An exception may have left `state` inconsistent.
  char error[1024] = "";   ///< An array, so that reporting an error needs no memory.
};

namespace {

/// Returns the value of `function(client->state)`. Stores its error or exception instead, and then returns `failure`.
template <class Value, class Function>
Value call_guarded(lockstep_client* client, Value failure, const Function& function) {
  if (client == nullptr || client->is_broken) return failure;
  try {
    const auto result = function(client->state);
    if (result) return static_cast<Value>(*result);
    std::snprintf(client->error, sizeof client->error, "%s", result.error().message.c_str());
  } catch (const std::exception& exception) {
    client->is_broken = true;
    std::snprintf(client->error, sizeof client->error, "the client has failed (%s); destroy it", exception.what());
  }
  return failure;
}

}  // namespace

lockstep_client* lockstep_create() {
  return new (std::nothrow) lockstep_client;
}

void lockstep_destroy(lockstep_client* client) {
  if (client == nullptr) return;
  client->is_broken = false;  // Even a broken client can close its socket.
  // If close() fails, the client leaks, because its destructor would fail in the same way.
  if (call_guarded(client, false, [](CClient& state) { return ClientResult<bool>(state.close()); })) delete client;
}

const char* lockstep_last_error(const lockstep_client* client) {
  return client != nullptr ? client->error : "the client is NULL";
}

int32_t lockstep_set_option(lockstep_client* client, const char* name, const char* value) {
  return call_guarded(client, -1, [&](CClient& state) { return state.set_option(name, value); });
}

int32_t lockstep_start(lockstep_client* client) {
  return call_guarded(client, -1, [](CClient& state) { return state.start(); });
}

int64_t lockstep_send(lockstep_client* client, int32_t how, const char* actor, uint64_t key, const char* string_key,
                      const char* message, const void* payload, uint32_t payload_bytes) {
  return call_guarded(client, int64_t{-1}, [&](CClient& state) {
    return state.send(how, {actor, key, string_key, message}, payload, payload_bytes);
  });
}

int64_t lockstep_subscribe(lockstep_client* client, const char* actor, uint64_t key, const char* string_key,
                           const char* stream, const char* from) {
  return call_guarded(client, int64_t{-1}, [&](CClient& state) {
    return state.subscribe({actor, key, string_key, stream}, from != nullptr ? from : "");
  });
}

int64_t lockstep_watch(lockstep_client* client, const char* actor, uint64_t key, const char* string_key,
                       const char* query, const void* payload, uint32_t payload_bytes) {
  return call_guarded(client, int64_t{-1}, [&](CClient& state) {
    return state.watch({actor, key, string_key, query}, payload, payload_bytes);
  });
}

int32_t lockstep_unsubscribe(lockstep_client* client, int64_t subscription) {
  return call_guarded(client, -1, [&](CClient& state) -> ClientResult<int> {
    LOCKSTEP_TRY(state.core())->subscriber().unsubscribe(static_cast<uint64_t>(subscription));
    return 0;
  });
}

int32_t lockstep_process(lockstep_client* client, int32_t timeout_ms) {
  return call_guarded(client, -1, [&](CClient& state) { return state.process(timeout_ms); });
}

const lockstep_event* lockstep_next_event(lockstep_client* client) {
  return call_guarded<const lockstep_event*>(client, nullptr, [](CClient& state) { return state.next_event(); });
}

int32_t lockstep_descriptor(lockstep_client* client) {
  return call_guarded(
      client, -1, [](CClient& state) -> ClientResult<int> { return LOCKSTEP_TRY(state.core())->shared().epoll.get(); });
}

int32_t lockstep_timeout_ms(lockstep_client* client) {
  return call_guarded(client, 0, [](CClient& state) { return state.timeout_ms(); });
}

uint64_t lockstep_session(lockstep_client* client) {
  return call_guarded(client, uint64_t{0}, [](CClient& state) -> ClientResult<uint64_t> {
    return LOCKSTEP_TRY(state.core())->requests().session().id();
  });
}

uint32_t lockstep_session_confirmed_ms(lockstep_client* client) {
  return call_guarded(client, uint32_t{0}, [](CClient& state) -> ClientResult<int64_t> {
    const auto until = LOCKSTEP_TRY(state.core())->requests().session().confirmed_until();
    const auto left = std::chrono::floor<std::chrono::milliseconds>(until - std::chrono::steady_clock::now());
    return std::max<int64_t>(left.count(), 0);
  });
}

uint32_t lockstep_name_id(const char* name) {
  return name != nullptr ? lockstep::name_id(name) : 0;
}
