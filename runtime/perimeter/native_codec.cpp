// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/native_codec.hpp"

#include <algorithm>
#include <cstring>
#include <string>

#include "base/error.hpp"
#include "control_generated.h"
#include "lockstep/detail/digest.hpp"
#include "runtime/perimeter/client_shares.hpp"

namespace lockstep {
namespace {

using wire::FrameHeader;
using wire::FrameKind;
using wire::WireError;

/// Size limit for a hello frame. It leaves room for a signed token, and for later versions to add fields.
constexpr std::uint32_t max_hello_bytes = 16U << 10U;
/// The capabilities that change the form of a reply.
constexpr std::uint32_t reply_capabilities =
    wire::capability_json | wire::capability_seq | wire::capability_idempotency_keys;

constexpr std::string_view late_key_text =
    "a request waited in the node for so long that its idempotency key may have expired; this attempt did not run, but "
    "an earlier one may have";

bool uses_json(const Connection& connection) {
  return connection.session.has_capability(wire::capability_json);
}

bool has_idempotency_key(const FrameHeader& header) {
  return (header.flags & wire::flag_idempotency_key) != 0;
}

InboundMessage message_of(const Connection& connection, const FrameHeader& header, std::span<const std::byte> payload) {
  return {.actor_type = header.actor_type,
          .message_type = header.message_type,
          .key = header.key,
          .route = connection.route(),
          .requester = Requester::of_session(connection.session.id()),
          .request = header.request,
          .ack_distance = header.ack_distance,
          .payload = payload,
          .principal = connection.identity.principal()};
}

template <class T>
void append(std::string& output, const T& object) {
  output.append(reinterpret_cast<const char*>(&object), sizeof object);
}

void append(std::string& output, std::span<const std::byte> bytes) {
  output.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
}

[[gnu::always_inline, gnu::flatten]] inline void append(std::string& output, const FrameHeader& header,
                                                        std::span<const std::byte> payload) {
  const std::size_t start = output.size();
  const std::size_t end = start + sizeof header + payload.size();
  output.resize_and_overwrite(end, [&](char* bytes, std::size_t) {
    std::memcpy(bytes + start, &header, sizeof header);
    if (!payload.empty()) std::memcpy(bytes + start + sizeof header, payload.data(), payload.size());
    return end;
  });
}

/// Removes the key from the end of a frame that has wire::flag_string_key. The key is empty if it is malformed.
[[gnu::noinline]] Address take_string_key(const FrameHeader& header, std::span<const std::byte>& payload) {
  if (header.key > payload.size()) return {header.actor_type};

  const std::string_view key(reinterpret_cast<const char*>(payload.last(header.key).data()), header.key);
  payload = payload.first(payload.size() - key.size());
  return Address::of(header.actor_type, StringKey::of(key));
}

/// Removes the key from the start of a payload. NativeCodec::take_keyed() must have checked its length.
std::string_view take_idempotency_key(std::span<const std::byte>& payload) {
  const std::span<const std::byte> key = payload.subspan(1, std::to_integer<std::size_t>(payload.front()));
  payload = payload.subspan(1 + key.size());
  return {reinterpret_cast<const char*>(key.data()), key.size()};
}

CloseCode close_code_of(WireError error) {
  using enum WireError;
  if (error == malformed || error == version) return CloseCode::protocol_error;
  if (error == too_large) return CloseCode::too_large;
  const bool is_temporary = error == not_leader || error == behind || error == overload || error == rate_limited;
  return is_temporary ? CloseCode::try_again : CloseCode::policy_violation;
}

}  // namespace

// Requests.

Consumed NativeCodec::consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) {
  if (connection.should_await_output(bytes.size())) return {0, Then::wait_output};

  Consumed consumed;
  while (bytes.size() - consumed.bytes >= sizeof(FrameHeader)) {
    const std::span<const std::byte> rest = bytes.subspan(consumed.bytes);
    FrameHeader header;
    std::memcpy(&header, rest.data(), sizeof header);

    // The header is checked before its payload has arrived, so that a bad frame never takes memory.
    if (!is_valid(connection, header)) return {consumed.bytes, close_with_error(connection, 0, WireError::malformed)};
    if (const std::uint32_t limit = max_length(connection, header.kind); header.length > limit)
      return {consumed.bytes, close_with_error(connection, header.request, WireError::too_large, limit)};
    if (rest.size() < sizeof header + header.length) return consumed;

    consumed.then = take(connection, header, rest.subspan(sizeof header, header.length), now.real_ns);
    if (consumed.must_retry()) return consumed;
    consumed.bytes += sizeof header + header.length;
    if (consumed.then != Then::more) return consumed;
  }
  return consumed;
}

bool NativeCodec::is_valid(const Connection& connection, const FrameHeader& header) const {
  if (!connection.session.has_handshake_ && header.kind != FrameKind::hello) return false;

  const auto has_only = [&](unsigned flags) { return (header.flags & ~flags) == 0; };
  const auto is_unnumbered = [&] { return header.request == 0 && header.ack_distance == 0; };
  const auto has_number_only = [&] { return header.request != 0 && header.ack_distance == 0; };

  switch (header.kind) {
    case FrameKind::hello: {
      const bool lacks_session = connection.session.id() == 0 && !connection.session.is_opening_;
      const bool may_send_hello = lacks_session || connection.session.has_capability(wire::capability_heartbeats);
      return may_send_hello && header.flags == 0 && is_unnumbered();
    }
    case FrameKind::request:
      return has_only(wire::flag_string_key | wire::flag_idempotency_key) && header.ack_distance < header.request;
    case FrameKind::query:
      return has_only(wire::flag_stale | wire::flag_string_key) && has_number_only();
    case FrameKind::goodbye:
      return header.flags == 0 && is_unnumbered();
    case FrameKind::subscribe:
    case FrameKind::watch:
      return has_only(wire::flag_string_key) && has_number_only();
    case FrameKind::credit:
    case FrameKind::unsubscribe:
      return header.flags == 0 && has_number_only();
    case FrameKind::stream_item:
    case FrameKind::members:
    case FrameKind::hello_ok:
    case FrameKind::reply:
    case FrameKind::error:
      break;
  }
  return false;
}

std::uint32_t NativeCodec::max_length(const Connection& connection, FrameKind kind) const {
  if (kind == FrameKind::hello) return max_hello_bytes;
  if (kind == FrameKind::goodbye) return 0;
  if (uses_json(connection)) [[unlikely]]
    return static_cast<std::uint32_t>(json_->max_bytes());
  return static_cast<std::uint32_t>(intake_.max_payload_bytes());
}

Consumed::Then NativeCodec::take(Connection& connection, const FrameHeader& header, std::span<const std::byte> payload,
                                 std::int64_t arrival_ns) {
  if (header.kind == FrameKind::hello) return take_hello(connection, payload, arrival_ns);
  if (connection.session.is_opening_) return Then::wait_replies;

  if (header.kind == FrameKind::goodbye) return take_goodbye(connection, arrival_ns);
  if (header.kind >= FrameKind::subscribe) [[unlikely]]
    return take_stream_frame(connection, header, payload);

  if (connection.requests.is_at_limit()) return Then::wait_replies;
  return take_message(connection, header, payload, arrival_ns);
}

Consumed::Then NativeCodec::take_message(Connection& connection, const FrameHeader& header,
                                         std::span<const std::byte> payload, std::int64_t arrival_ns) {
  const bool is_query = header.kind == FrameKind::query;

  // A halted node opens no sessions. Its clients must learn of the halt instead.
  const bool lacks_session =
      !is_query && connection.session.id() == 0 && !intake_.is_halted() && !has_idempotency_key(header);
  if (lacks_session) return reject(connection, header.request, WireError::no_session);
  if (header.ack_distance >= limits_.reply_window)
    return reject(connection, header.request, WireError::window, limits_.reply_window);
  if (const std::uint32_t wait_ms = rates_.count_message(connection); wait_ms != 0) [[unlikely]]
    return reject_for_rate(connection, header.request, wait_ms);

  if (uses_json(connection)) [[unlikely]]
    return has_idempotency_key(header) ? take_keyed(connection, header, payload, arrival_ns)
                                       : take_json_message(connection, header, payload, arrival_ns);

  InboundMessage message = message_of(connection, header, payload);
  if ((header.flags & (wire::flag_string_key | wire::flag_idempotency_key)) != 0) [[unlikely]] {
    if (has_idempotency_key(header)) return take_keyed(connection, header, payload, arrival_ns);
    target_ = take_string_key(header, message.payload);
    message.key = target_.key;
    message.string_key = &target_.string_key;
  }
  return submit(connection, header, message, is_query, arrival_ns);
}

[[gnu::noinline]] Consumed::Then NativeCodec::take_json_message(Connection& connection, const FrameHeader& header,
                                                                std::span<const std::byte> payload,
                                                                std::int64_t arrival_ns) {
  const std::string_view key = has_idempotency_key(header) ? take_idempotency_key(payload) : std::string_view();
  const std::pair frame(connection.route(), header.request);
  if (waiting_json_ != frame) {
    if (const auto then = read_json(connection, header, payload, key, arrival_ns)) return *then;
  }

  InboundMessage message = message_of(connection, header, json_target_.message);
  message.message_type = json_target_.id;
  message.address_to(json_target_.actor);
  const bool is_keyed = !key.empty() && !json_target_.is_query;
  const Then then = is_keyed ? submit_keyed(connection, key, message, {}, arrival_ns)
                             : submit(connection, header, message, json_target_.is_query, arrival_ns);

  // The conversion is kept, so that a frame is converted only once however often it must wait.
  const bool waits = then == Then::wait_capacity || then == Then::wait_replies;
  waiting_json_ = waits ? std::optional(frame) : std::nullopt;
  return then;
}

/// Converts a payload into json_target_. Returns a value instead if the payload is invalid, or if the frame must wait.
/// `key` and `arrival_ns` are only for a request with an idempotency key.
std::optional<Consumed::Then> NativeCodec::read_json(Connection& connection, const FrameHeader& header,
                                                     std::span<const std::byte> payload, std::string_view key,
                                                     std::int64_t arrival_ns) {
  waiting_json_.reset();
  const auto target =
      json_->read(connection, header.kind, {reinterpret_cast<const char*>(payload.data()), payload.size()});

  if (!target) {
    const auto& [code, json, actor] = target.error();
    const bool may_be_old_retry = !key.empty() && actor && arrival_ns < limits_.old_retries_until_ns;
    if (!may_be_old_retry) {
      append_error(connection, header.request, {code}, json);
      return Then::more;
    }

    // The release before an upgrade may have accepted an earlier attempt.
    InboundMessage lookup = message_of(connection, header, {});
    lookup.message_type = 0;
    lookup.address_to(*actor);
    return submit_keyed(connection, key, lookup, {.error = code, .error_json = json}, arrival_ns);
  }

  if (connection.conversions.has_unconverted_request()) {
    rates_.refund_message(connection);
    return Then::wait_conversion;
  }
  json_target_ = *target;
  return std::nullopt;
}

[[gnu::always_inline]] inline Consumed::Then NativeCodec::submit(Connection& connection, const FrameHeader& header,
                                                                 const InboundMessage& message, bool is_query,
                                                                 std::int64_t arrival_ns) {
  if (is_query && !intake_.takes_queries()) {
    if (!intake_.may_sequence()) return redirect(connection);  // The leader may serve queries.
    return reject(connection, header.request, WireError::unsupported);
  }

  Admission admission = is_query ? intake_.query(message, arrival_ns, (header.flags & wire::flag_stale) != 0)
                                 : intake_.submit(message, arrival_ns);
  // A ban must not hide the reply to an attempt that ran before it.
  if (admission == Admission::banned) [[unlikely]]
    admission = intake_.look_up(message, arrival_ns);
  if (admission != Admission::accepted) return handle_unadmitted(connection, header.request, admission);

  connection.requests.add();
  Counter& submitted = is_query ? metrics_.queries_total : metrics_.requests_total;
  submitted.add();
  return Then::more;
}

/// Postpones or answers a message that the intake has not accepted.
Consumed::Then NativeCodec::handle_unadmitted(Connection& connection, std::uint64_t request, Admission admission) {
  if (admission == Admission::no_capacity) {
    rates_.refund_message(connection);
    return Then::wait_capacity;
  }
  if (admission == Admission::not_leader) return redirect(connection);
  if (admission == Admission::disk_full) return report_full_disk(connection);
  // An error for this request alone would say that it has not run, but an earlier attempt may have.
  if (admission == Admission::memory_full)
    return close_with_error(connection, 0, WireError::overload, 0, memory_full_text());
  return reject(connection, request, rejection(admission));
}

// Replies.

bool NativeCodec::converts_replies(const Connection& connection) const {
  return uses_json(connection);
}

std::shared_ptr<Conversion> NativeCodec::prepare(std::uint32_t message_type, std::span<const std::byte> message) {
  return json_->prepare(message_type, message);
}

Codec::Answered NativeCodec::send_reply(Connection& connection, const ReplyFrame& reply,
                                        std::span<const std::byte> payload) {
  if (connection.session.has_capability(reply_capabilities)) [[unlikely]]
    return connection.session.keyed_.empty() ? send_converted_reply(connection, reply, payload)
                                             : send_keyed_reply(connection, reply, payload);
  return write_reply(connection, reply, payload, 0);
}

[[gnu::noinline]] Codec::Answered NativeCodec::send_converted_reply(Connection& connection, const ReplyFrame& reply,
                                                                    std::span<const std::byte> payload) {
  const std::uint64_t seq = take_seq(reply, payload);
  if (reply.outcome != Outcome::reply && reply.outcome != Outcome::no_reply)
    return write_reply(connection, reply, payload, seq);

  const auto message = convert(connection, reply.message_type, payload);
  if (!message) {
    append_error(connection, reply.request, {message.error().code}, message.error().text, seq);
    return {reply.replies};
  }

  ClientShares::fit_window(connection, static_cast<std::uint32_t>(message->size()));
  return write_reply(connection, reply, *message, seq);
}

/// Returns a reply or an event in the form that the client has asked for.
PayloadConverter::Converted<std::span<const std::byte>> NativeCodec::convert(const Connection& connection,
                                                                             std::uint32_t message_type,
                                                                             std::span<const std::byte> message) {
  if (!uses_json(connection)) return message;
  const std::string_view text = LOCKSTEP_TRY(json_->print(message_type, message));
  return std::as_bytes(std::span(text));
}

[[gnu::always_inline]] inline Codec::Answered NativeCodec::write_reply(Connection& connection, const ReplyFrame& reply,
                                                                       std::span<const std::byte> payload,
                                                                       std::uint64_t seq) {
  switch (reply.outcome) {
    case Outcome::session:
      return {reply.replies, take_event(connection, reply)};
    case Outcome::trapped:
    case Outcome::incomplete:
    case Outcome::stuck:
    case Outcome::rejected:
      write_error(connection, reply.request, error_of(reply).code, error_of(reply).detail, {}, seq);
      return {reply.replies};
    case Outcome::reply:
    case Outcome::no_reply:
    case Outcome::stream_page:
    case Outcome::postponed:
      break;
  }

  FrameHeader header;
  header.kind = FrameKind::reply;
  header.flags = reply.detail != 0 ? wire::flag_refused : 0;
  header.length = static_cast<std::uint32_t>(payload.size());
  header.request = reply.request;
  header.message_type = reply.message_type;
  header.key = seq;
  append(outbox_.open(connection), header, payload);
  return {reply.replies};
}

// Idempotency keys.

[[gnu::noinline]] Consumed::Then NativeCodec::take_keyed(Connection& connection, const FrameHeader& header,
                                                         std::span<const std::byte> payload, std::int64_t arrival_ns) {
  if (!connection.session.has_capability(wire::capability_idempotency_keys))
    return close_with_error(connection, 0, WireError::malformed, 0,
                            "an idempotency key needs capability 256 in the hello");

  const std::size_t key_bytes = payload.empty() ? 0 : std::to_integer<std::size_t>(payload.front());
  const bool is_well_formed = key_bytes != 0 && key_bytes < payload.size() && header.ack_distance == 0;
  if (!is_well_formed) return close_with_error(connection, 0, WireError::malformed);

  if (uses_json(connection)) return take_json_message(connection, header, payload, arrival_ns);
  const std::string_view key = take_idempotency_key(payload);
  InboundMessage message = message_of(connection, header, payload);
  if ((header.flags & wire::flag_string_key) != 0) {
    target_ = take_string_key(header, message.payload);
    if (target_.string_key.empty()) return reject(connection, header.request, WireError::invalid_key);
    message.address_to(target_);
  }
  return submit_keyed(connection, key, message, {}, arrival_ns);
}

/// Submits a request, or a lookup of its earlier attempt if it cannot run.
Consumed::Then NativeCodec::submit_keyed(Connection& connection, std::string_view key, InboundMessage message,
                                         KeyedRequests::Request request, std::int64_t arrival_ns) {
  request.number = message.request;
  message.actor_type = application_.resolve_actor_type(message.actor_type);
  identify_by_key(key, message);
  request.key_hash = message.request;
  request.message_hash = xxh3_64(message.payload, message.message_type);

  if (!connection.session.keyed_.can_add(request)) {
    rates_.refund_message(connection);
    return Then::wait_replies;
  }

  if (request.error == WireError{}) {
    if (limits_.has_key_waited_too_long(connection, arrival_ns)) {
      // The requests behind this one have waited too. The client resends them while their keys are certain to exist.
      return close_with_error(connection, 0, WireError::overload, 0, late_key_text);
    }

    const Admission admission = intake_.submit(message, arrival_ns);
    if (admission == Admission::accepted) {
      metrics_.requests_total.add();
    } else {
      if (!may_have_run(message, admission, arrival_ns))
        return handle_unadmitted_key(connection, request.number, admission);
      request.error = rejection(admission);
      // A lookup without a message matches any earlier attempt. Only a verified message may enter the journal.
      const bool is_verified = admission == Admission::banned && uses_json(connection);
      if (!is_verified) message.payload = {};
    }
  }

  if (request.error != WireError{}) {
    const Admission admission = intake_.look_up(message, arrival_ns);
    if (admission != Admission::accepted) return handle_unadmitted_key(connection, request.number, admission);
  }

  connection.session.keyed_.add(std::move(request));
  connection.requests.add();
  return Then::more;
}

/// Returns true if `admission` could reject the retry of a request whose first attempt was accepted.
bool NativeCodec::may_have_run(const InboundMessage& message, Admission admission, std::int64_t arrival_ns) const {
  if (admission == Admission::banned) return true;
  if (admission != Admission::unknown_type && admission != Admission::verification_failed) return false;

  const ActorType* const actor = application_.actor(application_.resolve_actor_type(message.actor_type));
  return arrival_ns < limits_.old_retries_until_ns && actor != nullptr && actor->keys.contains(message.target());
}

/// Unlike handle_unadmitted(), always names the request. The client then knows that this attempt has not run.
Consumed::Then NativeCodec::handle_unadmitted_key(Connection& connection, std::uint64_t request, Admission admission) {
  if (admission == Admission::disk_full) return reject(connection, request, WireError::overload, 0, disk_full_text());
  if (admission == Admission::memory_full)
    return reject(connection, request, WireError::overload, 0, memory_full_text());
  if (admission != Admission::not_leader) return handle_unadmitted(connection, request, admission);

  send_members(connection);
  return close_with_error(connection, request, WireError::not_leader, static_cast<std::uint32_t>(intake_.leader()));
}

/// Sends any reply to a connection that has unanswered requests with a key.
[[gnu::noinline]] Codec::Answered NativeCodec::send_keyed_reply(Connection& connection, ReplyFrame reply,
                                                                std::span<const std::byte> payload) {
  const auto request = connection.session.keyed_.take(reply.request);
  if (!request) return send_converted_reply(connection, reply, payload);

  reply.request = request->number;
  const WireError error = error_of(reply).code;
  if (error == WireError::stale || error == WireError::window) {
    const std::string_view text = error == WireError::stale ? key_mismatch_text : keys_full_text;
    append_error(connection, reply.request, {error},
                 uses_json(connection) ? json_->print_key_error(error) : std::string(text), take_seq(reply, payload));
    return {reply.replies};
  }

  if (error != WireError::quarantined) return send_converted_reply(connection, reply, payload);

  // A lookup has found no earlier attempt. The sequencer also makes a lookup of a request that has waited too long.
  if (request->error == WireError{}) {
    write_error(connection, 0, WireError::overload, 0, late_key_text);
    return {reply.replies, /*closes=*/true};
  }
  if (request->error_json.empty())
    write_error(connection, reply.request, request->error, 0);
  else
    append_error(connection, reply.request, {request->error}, request->error_json);
  return {reply.replies};
}

// Sessions.

/// Checks a hello frame, and authenticates its client.
Consumed::Then NativeCodec::take_hello(Connection& connection, std::span<const std::byte> payload,
                                       std::int64_t arrival_ns) {
  NativeSession& session = connection.session;
  if (session.is_opening_) return Then::wait_replies;

  // The hello of an older client lacks the last fields, which then keep their defaults.
  wire::Hello hello;
  if (payload.size() < offsetof(wire::Hello, capabilities))
    return close_with_error(connection, 0, WireError::malformed);
  std::memcpy(&hello, payload.data(), std::min(payload.size(), sizeof hello));
  if (hello.magic != wire::protocol_magic) return close_with_error(connection, 0, WireError::malformed);
  const bool knows_version = hello.version_min <= wire::protocol_version && wire::protocol_version <= hello.version_max;
  if (!knows_version) return close_with_error(connection, 0, WireError::version, wire::protocol_version);
  if (payload.size() < offsetof(wire::Hello, cluster_tag) + hello.token_bytes)
    return close_with_error(connection, 0, WireError::malformed);

  // A client repeats its hello as a heartbeat. Replies may be on their way then, so their form must not change.
  const std::uint32_t capabilities = hello.capabilities & supported_capabilities();
  const bool changes_replies = ((capabilities ^ session.capabilities_) & reply_capabilities) != 0;
  if (session.has_handshake_ && changes_replies) return close_with_error(connection, 0, WireError::malformed);
  session.capabilities_ = capabilities;
  connection.set_wants_seq(session.has_capability(wire::capability_seq));

  const bool has_tag = payload.size() >= sizeof hello + hello.token_bytes && hello.cluster_tag != 0;
  if (has_tag && hello.cluster_tag != limits_.cluster_tag)
    return close_with_error(connection, 0, WireError::wrong_cluster);
  const bool changes_session = session.id_ != 0 && hello.resume_session != session.id_;
  if (changes_session) return close_with_error(connection, 0, WireError::malformed);

  const Authentication outcome = authenticate(connection, payload.last(hello.token_bytes));
  if (outcome == Authentication::pending) return Then::wait_token;
  if (outcome != Authentication::accepted)
    return close_with_error(connection, 0, report_of(outcome).error, 0, report_of(outcome).text);
  if (!session.is_host_known_ && connection.identity.principal() == anonymous)
    return close_with_error(connection, 0, WireError::unauthenticated, 0,
                            "this node does not serve anonymous clients under this name; add it to [http] hosts");

  const std::uint32_t chosen_expiry_ms =
      std::min(std::max(hello.session_expiry_ms, wire::min_session_expiry_ms), limits_.session_expiry_ms);
  session.expiry_ms_ = (hello.capabilities & wire::capability_heartbeats) != 0 ? chosen_expiry_ms : 0;
  const bool wants_session = hello.resume_session != 0 || (hello.capabilities & wire::capability_sessions) != 0;
  if (wants_session) return open_session(connection, hello, arrival_ns);

  if (session.has_handshake_) connection.useless.note_fault();  // A repetition changes nothing, and has no rate limit.
  session.has_handshake_ = true;
  send_handshake(connection);
  return Then::more;
}

/// A connection may not change its credential after the handshake. Its subscriptions would otherwise survive the
/// revocation of the credential that opened them.
Authentication NativeCodec::authenticate(Connection& connection, std::span<const std::byte> token) {
  const std::string_view text(reinterpret_cast<const char*>(token.data()), token.size());
  if (!connection.session.has_handshake_) return authenticator_.authenticate(connection.identity, text);

  const bool is_same = Authenticator::is_authenticated_by(connection.identity, text);
  return is_same ? Authentication::accepted : Authentication::unknown_credential;
}

/// Submits a record that opens or resumes the session. hello_ok is sent after that record executes.
Consumed::Then NativeCodec::open_session(Connection& connection, const wire::Hello& hello, std::int64_t arrival_ns) {
  if (const std::uint32_t wait_ms = rates_.count_hello(connection); wait_ms != 0)
    return reject_for_rate(connection, 0, wait_ms);

  NativeSession& session = connection.session;
  const Principal principal = connection.identity.principal();
  session.secret_ = hello.resume_session == 0 ? draw_secret_() : hello.resume_secret;
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateSessionOpen(fbb, session_verifier(principal, session.secret_), session.expiry_ms_));

  const Admission admission =
      intake_.submit_session(RecordKind::session_open, hello.resume_session, connection.route(),
                             std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())), arrival_ns, principal);
  if (admission == Admission::no_capacity) {
    rates_.refund_hello(connection);
    return Then::wait_capacity;
  }
  if (admission == Admission::not_leader) return redirect(connection);
  if (admission == Admission::disk_full) return report_full_disk(connection);

  session.has_handshake_ = true;
  if (admission == Admission::halted) {  // The node has stopped applying the log, so it can only serve queries.
    session.id_ = hello.resume_session;
    send_handshake(connection);
    return Then::more;
  }

  session.is_opening_ = true;
  connection.requests.add();
  metrics_.session_records_total.add();
  return Then::more;
}

/// Returns all but capability_sessions, which hello_ok has only if there is a session.
std::uint32_t NativeCodec::supported_capabilities() const {
  std::uint32_t all =
      wire::capability_members | wire::capability_heartbeats | wire::capability_seq | wire::capability_rate_limits;
  // A member that serves no queries answers a watch with not_leader, so that the client tries another.
  all |= wire::capability_watches;
  all |= wire::capability_idempotency_keys;
  if (intake_.takes_queries()) all |= wire::capability_queries;
  if (json_ != nullptr) all |= wire::capability_json;
  return all;
}

/// Handles the outcome of a session record. Returns true if the connection must close.
bool NativeCodec::take_event(Connection& connection, const ReplyFrame& reply) {
  connection.session.is_opening_ = false;
  switch (static_cast<SessionEvent>(reply.detail)) {
    case SessionEvent::opened:
    case SessionEvent::resumed:
      connection.session.id_ = reply.request;
      send_handshake(connection);
      return false;
    case SessionEvent::closed:
      return true;
    case SessionEvent::rejected:
      write_error(connection, 0, WireError::overload, 0);
      return true;
    case SessionEvent::moved:
      write_error(connection, 0, WireError::session_moved, 0);
      return true;
    case SessionEvent::unknown:
    case SessionEvent::expired:
      break;
  }
  write_error(connection, 0, WireError::no_session, 0);
  return true;
}

void NativeCodec::send_handshake(Connection& connection) {
  send_members(connection);

  wire::HelloOk ok;
  ok.capabilities = connection.session.capabilities_ | (connection.session.id() != 0 ? wire::capability_sessions : 0U);
  ok.session = connection.session.id();
  ok.session_secret = connection.session.secret_;
  ok.release = static_cast<std::uint16_t>(std::min<std::uint32_t>(intake_.release(), UINT16_MAX));
  ok.principal = connection.identity.principal();
  ok.schema_id = schema_id_;
  ok.cluster_tag = limits_.cluster_tag;
  ok.max_payload_bytes = static_cast<std::uint32_t>(intake_.max_payload_bytes());
  ok.max_in_flight = limits_.native_in_flight();
  ok.idempotency_window_ms = limits_.idempotency_window_ms;
  ok.reply_window = limits_.reply_window;
  ok.session_expiry_ms = connection.session.expiry_ms_ != 0 ? connection.session.expiry_ms_ : limits_.session_expiry_ms;

  std::string& output = outbox_.open(connection);
  // Some clients read a fixed number of bytes, so only a client that asks for idempotency keys gets their field.
  const bool has_keys = connection.session.has_capability(wire::capability_idempotency_keys);
  const std::uint32_t length = has_keys ? sizeof ok : offsetof(wire::HelloOk, idempotency_window_ms);
  append(output, FrameHeader{.length = length, .kind = FrameKind::hello_ok});
  output.append(reinterpret_cast<const char*>(&ok), length);
}

void NativeCodec::send_members(Connection& connection) {
  if (!connection.session.has_capability(wire::capability_members)) return;

  std::string addresses;
  for (const MemberAddresses& member : intake_.members()) {
    const std::string& address = connection.session.is_on_http_port_ ? member.http : member.native;
    if (!address.empty()) addresses += address + '\n';
  }
  if (addresses.empty()) return;

  std::string& output = outbox_.open(connection);
  append(output, FrameHeader{.length = static_cast<std::uint32_t>(addresses.size()), .kind = FrameKind::members});
  output += addresses;
}

/// Closes the client's session. Waits for in-flight requests first, because closing would discard their replies.
Consumed::Then NativeCodec::take_goodbye(Connection& connection, std::int64_t arrival_ns) {
  if (!connection.requests.empty()) return Then::wait_replies;
  if (connection.session.id() == 0) return Then::close_after_replies;

  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateSessionClose(fbb, control::CloseReason::goodbye));
  const Admission admission =
      intake_.submit_session(RecordKind::session_close, connection.session.id(), connection.route(),
                             std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())), arrival_ns);
  if (admission == Admission::no_capacity) return Then::wait_capacity;

  if (admission == Admission::accepted) {
    connection.requests.add();
    metrics_.session_records_total.add();
  }
  return Then::close_after_replies;
}

std::optional<std::string> NativeCodec::save(const Connection& connection) const {
  if (connection.session.is_on_http_port_) return std::nullopt;
  return "";
}

// Subscriptions.

[[gnu::noinline]] Consumed::Then NativeCodec::take_stream_frame(Connection& connection, const FrameHeader& header,
                                                                std::span<const std::byte> payload) {
  if (header.kind == FrameKind::unsubscribe) {
    subscriptions_.close(connection, header.request);
    return Then::more;
  }
  if (header.kind != FrameKind::credit) return take_subscription(connection, header, payload);

  wire::Credit credit;
  if (payload.size() < sizeof credit) return close_with_error(connection, 0, WireError::malformed);
  std::memcpy(&credit, payload.data(), sizeof credit);
  subscriptions_.add_credit(connection, header.request, credit.bytes);
  return Then::more;
}

/// Takes a `subscribe` or `watch` frame.
Consumed::Then NativeCodec::take_subscription(Connection& connection, const FrameHeader& header,
                                              std::span<const std::byte> payload) {
  if (const std::uint32_t wait_ms = rates_.count_message(connection); wait_ms != 0)
    return reject_for_rate(connection, header.request, wait_ms);

  const bool has_string_key = (header.flags & wire::flag_string_key) != 0;
  Subscriptions::Request request{
      .id = header.request,
      .actor = has_string_key ? take_string_key(header, payload) : Address{header.actor_type, 0, header.key},
      .stream = header.message_type,
      .principal = connection.identity.principal()};
  request.actor.type = application_.resolve_actor_type(request.actor.type);
  if (has_string_key && request.actor.string_key.empty())
    return write_end(connection, header.request, {WireError::invalid_key}) ? Then::close_after_flush : Then::more;

  static_assert(sizeof(wire::Subscribe) == sizeof(wire::Watch));
  if (payload.size() < sizeof(wire::Subscribe)) return close_with_error(connection, 0, WireError::malformed);
  std::span<const std::byte> message = payload.subspan(sizeof(wire::Subscribe));
  if (uses_json(connection)) {
    if (const auto then = read_json(connection, header, message)) return *then;
    request.actor = json_target_.actor;
    request.stream = json_target_.id;
    message = json_target_.message;
  }

  if (header.kind == FrameKind::watch) {
    wire::Watch watch;
    std::memcpy(&watch, payload.data(), sizeof watch);
    request.position = watch.position;
    request.credit_bytes = watch.credit_bytes;
    request.query = {message, watch.interval_ms};
  } else {
    wire::Subscribe subscribe;
    std::memcpy(&subscribe, payload.data(), sizeof subscribe);
    if (subscribe.start > StreamStart::end) return close_with_error(connection, 0, WireError::malformed);
    request.position = subscribe.position;
    request.credit_bytes = subscribe.credit_bytes;
    request.start = subscribe.start;
  }

  const auto rejected = subscriptions_.open(connection, request, *this);
  const bool must_close = rejected && write_end(connection, header.request, *rejected);
  return must_close ? Then::close_after_flush : Then::more;
}

std::size_t NativeCodec::write_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item,
                                    std::uint32_t message_type, std::span<const std::byte> message) {
  if (item.kind != StreamItemKind::event) return append_item(connection, id, item, 0, {});
  if (const auto converted = convert(connection, message_type, message))
    return append_item(connection, id, item, message_type, *converted);

  append_item(connection, id, {item.position, StreamItemKind::gap}, 0, {});
  return 0;
}

std::optional<std::size_t> NativeCodec::write_result(Connection& connection, std::uint64_t id, const PageEvent& result,
                                                     bool is_refusal) {
  const auto message = convert(connection, result.message_type, result.message());
  if (!message) {
    append_error(connection, id, {message.error().code}, message.error().text);
    return std::nullopt;
  }
  if (!is_refusal) return append_item(connection, id, {result.position}, result.message_type, *message);

  const ReplyFrame refusal{
      .request = id, .message_type = result.message_type, .detail = static_cast<std::uint32_t>(TrapKind::refused)};
  static_cast<void>(write_reply(connection, refusal, *message, 0));
  return std::nullopt;
}

/// Returns the frame's `length`.
std::size_t NativeCodec::append_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item,
                                     std::uint32_t message_type, std::span<const std::byte> message) {
  const auto length = static_cast<std::uint32_t>(sizeof item + message.size());
  std::string& output = outbox_.open(connection);
  append(output,
         FrameHeader{.length = length, .kind = FrameKind::stream_item, .request = id, .message_type = message_type});
  append(output, item);
  append(output, message);
  return length;
}

bool NativeCodec::write_end(Connection& connection, std::uint64_t id, const wire::ErrorBody& error) {
  write_error(connection, id, error.code, error.detail);
  const bool closes = error.code == WireError::not_leader || error.code == WireError::behind ||
                      error.code == WireError::malformed || error.code == WireError::too_large;
  if (closes) connection.set_close_code(close_code_of(error.code));
  return closes;
}

// Errors.

Codec::Answered NativeCodec::interrupt(Connection& connection, Interruption why) {
  const NativeSession& session = connection.session;
  const bool needs_journal = session.id() != 0 || session.is_opening_ || !session.keyed_.empty();

  switch (why) {
    case Interruption::leadership_lost:  // The client retries on the new leader, with the same request numbers.
      if (session.id() == 0 && connection.requests.empty()) return {};
      redirect(connection);
      break;
    case Interruption::disk_full:
      if (!needs_journal) return {};
      report_full_disk(connection);
      break;
    case Interruption::credential_revoked:
      write_error(connection, 0, WireError::unauthenticated, 0,
                  "the token, its key or the client certificate has been revoked");
      break;
    case Interruption::principal_blocked:
      write_error(connection, 0, WireError::unauthenticated, 0, report_of(Authentication::blocked).text);
      break;
    case Interruption::token_expired:  // The client resumes its session, and resends what is unanswered.
      write_error(connection, 0, WireError::token_expired, 0);
      break;
    case Interruption::shutdown:
      connection.set_close_code(CloseCode::going_away);
      if (!connection.is_closing()) append(outbox_.open(connection), FrameHeader{.kind = FrameKind::goodbye});
      break;
  }
  return {.closes = true};
}

/// Answers a frame that exceeds the rate limit. `request` is 0 for a hello.
[[gnu::noinline]] Consumed::Then NativeCodec::reject_for_rate(Connection& connection, std::uint64_t request,
                                                              std::uint32_t wait_ms) {
  const bool is_understood = connection.session.has_capability(wire::capability_rate_limits);
  if (is_understood && request != 0)
    return reject(connection, request, WireError::rate_limited, wait_ms, rate_limit_text(wait_ms));

  // Another client would take an error for one request to mean that no attempt has run. It must reconnect and resend
  // instead. It first gets the replies to its other requests, or it would resend those for ever.
  if (!is_understood && !connection.requests.empty()) return Then::wait_replies;
  const WireError error = is_understood ? WireError::rate_limited : WireError::overload;
  return close_with_error(connection, 0, error, wait_ms, rate_limit_text(wait_ms));
}

/// Tells the client to reconnect and retry later.
Consumed::Then NativeCodec::report_full_disk(Connection& connection) {
  return close_with_error(connection, 0, WireError::overload, 0, disk_full_text());
}

/// Sends a not_leader error with the leader's id.
Consumed::Then NativeCodec::redirect(Connection& connection) {
  send_members(connection);
  return close_with_error(connection, 0, WireError::not_leader, static_cast<std::uint32_t>(intake_.leader()));
}

/// Sends an error for one request. The connection stays open.
Consumed::Then NativeCodec::reject(Connection& connection, std::uint64_t request, WireError error, std::uint32_t detail,
                                   std::string_view text) {
  write_error(connection, request, error, detail, text);
  return Then::more;
}

Consumed::Then NativeCodec::close_with_error(Connection& connection, std::uint64_t request, WireError error,
                                             std::uint32_t detail, std::string_view text) {
  write_error(connection, request, error, detail, text);
  connection.set_close_code(close_code_of(error));
  // A browser that is still sending the frame would report a TCP reset instead of the close code.
  return error == WireError::too_large && connection.framing() != nullptr ? Then::linger : Then::close_after_flush;
}

[[gnu::noinline]] void NativeCodec::write_error(Connection& connection, std::uint64_t request, WireError error,
                                                std::uint32_t detail, std::string_view text, std::uint64_t seq) {
  const wire::ErrorBody body{error, detail};
  if (error == WireError::not_leader) text = intake_.not_leader_text();
  if (uses_json(connection)) return append_error(connection, request, body, json_->print_error(body, text), seq);
  append_error(connection, request, body, text.empty() ? rejection_text(error) : text, seq);
}

void NativeCodec::append_error(Connection& connection, std::uint64_t request, const wire::ErrorBody& error,
                               std::string_view text, std::uint64_t seq) {
  const auto length = static_cast<std::uint32_t>(sizeof error + text.size());
  std::string& output = outbox_.open(connection);
  append(output, FrameHeader{.length = length, .kind = FrameKind::error, .request = request, .key = seq});
  append(output, error);
  output.append(text);

  // The client may give this number to a frame with another kind and message.
  if (waiting_json_ == std::pair(connection.route(), request)) waiting_json_.reset();
  if (request == 0) connection.set_close_code(close_code_of(error.code));
  metrics_.count_error(connection, error.code);
}

}  // namespace lockstep
