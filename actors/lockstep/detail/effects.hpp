// SPDX-License-Identifier: Apache-2.0
#pragma once

/// EffectStage buffers the running handler's effects (replies, sends and timers) in preallocated memory. The executor
/// flushes them when the handler returns, or drops them if it fails. The size limits are stored in the journal, so they
/// are the same on every replica. Each executor owns one EffectStage. Not thread-safe.
///
/// An effect is an EffectHeader and a payload, zero-padded to a multiple of 16 bytes. The same bytes are added to the
/// running hash of all effects and passed to the receiving executor.
///
///      0        4      5        6      8              12       16          24           32        40
///     +--------+------+--------+------+--------------+--------+-----------+------------+---------+---------+
///     | length | kind | detail | trap | message type | origin | cause seq | cause time | session | request |
///     +--------+------+--------+------+--------------+--------+-----------+------------+---------+---------+
///     | sender type | target type | sender key | target key | counter | principal | call | payload, zeros to 16 ...
///     +-------------+-------------+------------+------------+---------+-----------+------+
///      48            52            56           64           72        80          88     96

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <new>
#include <span>
#include <type_traits>
#include <utility>

#include "lockstep/address.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/limits.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

enum class EffectKind : std::uint8_t {
  nothing = 0,     ///< The client's request completed without a reply.
  reply = 1,       ///< Reply to the originating client.
  send = 2,        ///< Message to an actor; `detail` is the MessageRole.
  trap = 3,        ///< Reports that the handler failed. Its replies and sends were discarded.
  rejection = 4,   ///< The request did not run, or its reply is no longer cached; `detail` is the reason.
  session = 5,     ///< Session notification for a client; `detail` is the event.
  incomplete = 6,  ///< Like `trap`, but earlier handlers of the same request took effect.
};

/// The role of an actor-to-actor message in the request/answer exchange that Context::call() starts.
enum class MessageRole : std::uint8_t {
  plain = 0,    ///< Not part of a call.
  call = 1,     ///< The request, which the target must answer.
  outcome = 2,  ///< The answer, or the callee's failure if `trap` is set. `message_type` is that of the request.
  retry = 3,    ///< A stored `outcome`, delivered again because the caller failed to handle it.
};

struct EffectHeader {
  std::uint32_t length = 0;  ///< Payload size in bytes.
  EffectKind kind = EffectKind::reply;
  std::uint8_t detail = 0;
  TrapKind trap = TrapKind::none;
  std::uint32_t message_type = 0;
  std::uint32_t origin = 0;  ///< Shard that received the request and replies to the client.
  /// Sequence number of the record that caused this effect. If a timer caused it, that of the batch's first record.
  std::uint64_t cause_seq = 0;
  std::int64_t cause_time_ns = 0;  ///< Timestamp of the originating record or timer.
  std::uint64_t session = 0;       ///< Session of the originating request, or 0.
  std::uint64_t request = 0;
  std::uint32_t sender_type = 0;
  std::uint32_t target_type = 0;  ///< Type id of the destination actor, or 0 if the destination is a client.
  std::uint64_t sender_key = 0;
  std::uint64_t target_key = 0;
  std::uint64_t counter = 0;    ///< Number of messages and replies that the sender produced before this one.
  std::uint64_t principal = 0;  ///< The authenticated client of the originating request, or 0.
  std::uint64_t call = 0;       ///< Id of the call within the calling actor, or 0 if the effect is not part of a call.

  [[nodiscard]] Address sender() const { return {sender_type, 0, sender_key}; }
  [[nodiscard]] Address target() const { return {target_type, 0, target_key}; }
  void set_sender(const Address& address) {
    sender_type = address.type;
    sender_key = address.key;
  }
  /// Turns this effect into a message to the actor at `address`.
  void send_to(const Address& address, MessageRole role) {
    kind = EffectKind::send;
    detail = static_cast<std::uint8_t>(role);
    target_type = address.type;
    target_key = address.key;
  }
};
static_assert(sizeof(EffectHeader) == 96 && alignof(EffectHeader) == 8);
static_assert(offsetof(EffectHeader, origin) == 12 && offsetof(EffectHeader, cause_seq) == 16);
static_assert(offsetof(EffectHeader, session) == 32 && offsetof(EffectHeader, sender_type) == 48);
static_assert(offsetof(EffectHeader, sender_key) == 56 && offsetof(EffectHeader, counter) == 72);
static_assert(offsetof(EffectHeader, principal) == 80 && offsetof(EffectHeader, call) == 88);
static_assert(std::has_unique_object_representations_v<EffectHeader>);

/// Adds one effect (such as a reply or a sent message) to the running hash `effects` and returns the result.
[[nodiscard]] inline Digest chain_effect(const Digest& effects, std::span<const std::byte> effect) {
  Digest chained = xxh3_128(effect, effects.low);
  chained.high += effects.high;
  return chained;
}

/// Returns the buffer space that a reply or sent message needs, including header and padding.
[[nodiscard]] constexpr std::size_t effect_bytes(std::size_t payload_bytes) {
  return sizeof(EffectHeader) + ((payload_bytes + 15) & ~std::size_t{15});
}

/// A timer set by the running handler. The executor schedules it only if the handler succeeds.
struct StagedTimer {
  std::int64_t deadline_ns = 0;
  std::uint64_t id = 0;
};

class EffectStage {
 public:
  /// `limits.handler_effect_bytes` must be set.
  explicit EffectStage(const Limits& limits)
      : limits_(limits),
        builder_(limits.message_bytes),
        block_(static_cast<std::byte*>(::operator new(limits.handler_effect_bytes, std::align_val_t{64}))),
        timers_(new StagedTimer[limits.handler_effects]) {}

  /// Empties the buffer for the next handler.
  void begin() {
    used_bytes_ = 0;
    effects_ = 0;
    has_events_ = false;
    timer_count_ = 0;
  }

  /// Buffers an outgoing `M` with a copy of `header`, filling in the length and message type. Returns the copy, which
  /// the caller must complete before adding another message. Throws TrapError if a limit is exceeded.
  template <Message M, class... Args>
  EffectHeader& add(const EffectHeader& header, const Args&... args) {
    count_one();
    if constexpr (!detail::check_fields<M, Args...>()) {
      std::unreachable();
    } else if constexpr (has_fixed_size<M, Args...>) {
      const auto& layout = builder_.layout_of<M>();
      EffectHeader& staged = open(header, layout.bytes());
      layout.write(payload_of(staged), args...);
      staged.message_type = message_id<M>;
      return staged;
    } else {
      const std::span<const std::byte> payload = encode<M>(args...);
      EffectHeader& staged = open(header, payload.size());
      fill(staged, payload);
      staged.message_type = message_id<M>;
      return staged;
    }
  }

  /// Encodes a message without adding it to the output. The bytes are valid until the next message is encoded.
  template <Message M, class... Args>
  [[nodiscard]] std::span<const std::byte> encode(const Args&... args) {
    return builder_.encode<M>(args...);
  }

  /// Buffers a new timer. It counts towards the same limit as replies and sends.
  void add_timer(const StagedTimer& timer) {
    count_one();
    timers_[timer_count_++] = timer;
  }

  /// Records that the handler published to a stream. The event itself is part of the actor's state.
  void note_event() { has_events_ = true; }
  [[nodiscard]] bool has_events() const { return has_events_; }

  /// Buffers a message that the executor itself generates. The limits on a handler's output do not apply, but the
  /// message must fit in the buffer.
  void add_bytes(const EffectHeader& header, std::span<const std::byte> payload) {
    LOCKSTEP_ASSERT(lockstep::effect_bytes(payload.size()) <= limits_.handler_effect_bytes - used_bytes_,
                    "a message generated by the executor must fit in the output buffer");
    fill(stage(header, payload.size()), payload);
  }

  /// Discards the handler's buffered output and replaces it with one entry that reports the failure. If `header` is a
  /// reply, the entry has EffectKind::trap. Otherwise the entry keeps the kind of `header`.
  void replace_by_trap(EffectHeader header, TrapKind kind) {
    if (header.kind == EffectKind::reply) header.kind = EffectKind::trap;
    header.trap = kind;
    std::memcpy(block_.get(), &header, sizeof header);
    used_bytes_ = sizeof header;
    effects_ = 1;
    timer_count_ = 0;
  }

  [[nodiscard]] std::span<const std::byte> staged() const { return {block_.get(), used_bytes_}; }
  [[nodiscard]] std::span<const StagedTimer> timers() const { return {timers_.get(), timer_count_}; }
  [[nodiscard]] std::uint32_t count_sends() const {
    std::uint32_t sends = 0;
    for (std::size_t at = 0; at != used_bytes_;) {
      const auto& effect = *reinterpret_cast<const EffectHeader*>(block_.get() + at);
      sends += effect.kind == EffectKind::send ? 1 : 0;
      at += lockstep::effect_bytes(effect.length);
    }
    return sends;
  }

 private:
  struct Deallocate {
    void operator()(std::byte* block) const { ::operator delete(block, std::align_val_t{64}); }
  };

  /// Checks the size limits and reserves space for an outgoing message. The caller writes the payload.
  EffectHeader& open(const EffectHeader& header, std::size_t payload_bytes) {
    if (payload_bytes > limits_.message_bytes)
      detail::trap(TrapKind::effect_bytes, "message_bytes", limits_.message_bytes);
    const std::size_t bytes = lockstep::effect_bytes(payload_bytes);
    if (bytes > limits_.handler_effect_bytes - used_bytes_)
      detail::trap(TrapKind::effect_bytes, "handler_effect_bytes", limits_.handler_effect_bytes);
    return stage(header, payload_bytes);
  }
  EffectHeader& stage(const EffectHeader& header, std::size_t payload_bytes) {
    auto* const staged = ::new (static_cast<void*>(block_.get() + used_bytes_)) EffectHeader(header);
    staged->length = static_cast<std::uint32_t>(payload_bytes);
    used_bytes_ += static_cast<std::uint32_t>(lockstep::effect_bytes(payload_bytes));
    return *staged;
  }
  [[nodiscard]] static std::byte* payload_of(EffectHeader& staged) { return reinterpret_cast<std::byte*>(&staged + 1); }
  static void fill(EffectHeader& staged, std::span<const std::byte> payload) {
    std::byte* const to = payload_of(staged);
    if (!payload.empty()) std::memcpy(to, payload.data(), payload.size());
    std::memset(to + payload.size(), 0, -payload.size() & 15U);
  }

  void count_one() {
    if (effects_ == limits_.handler_effects)
      detail::trap(TrapKind::too_many_effects, "handler_effects", limits_.handler_effects);
    ++effects_;
  }

  Limits limits_;
  MessageBuilder builder_;
  std::unique_ptr<std::byte, Deallocate> block_;
  std::unique_ptr<StagedTimer[]> timers_;
  std::uint32_t used_bytes_ = 0;
  std::uint32_t effects_ = 0;
  std::uint32_t timer_count_ = 0;
  bool has_events_ = false;
};

}  // namespace lockstep
