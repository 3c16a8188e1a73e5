// SPDX-License-Identifier: Apache-2.0
#pragma once

/// EffectStage buffers the running handler's effects (replies, sends and timers) in preallocated memory. The executor
/// routes them when the handler returns, or drops them if it fails. The size limits are stored in the journal, so they
/// are the same on every replica. Each executor owns one EffectStage. Not thread-safe.
///
/// An effect is an EffectHeader and a body, zero-padded to a multiple of 16 bytes. It does not repeat what the
/// handler's Delivery knows, such as the sender and the client.
///
///      0        4      5      6      7     8         12       16       24       28       32
///     +--------+------+------+------+-----+---------+--------+--------+--------+--------+------------+---------
///     | length | kind | role | trap | key | message | target | target | answer | answer | string key | payload
///     |        |      |      |      |units| type    | type   | key    | type   | bytes  | (optional) |
///     +--------+------+------+------+-----+---------+--------+--------+--------+--------+------------+---------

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
#include "lockstep/detail/encode.hpp"
#include "lockstep/detail/units.hpp"
#include "lockstep/limits.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

enum class EffectKind : std::uint8_t {
  nothing = 0,     ///< The client's request completed without a reply.
  reply = 1,       ///< Reply to the originating client. It is a refusal if `trap` is TrapKind::refused.
  send = 2,        ///< Message to an actor.
  trap = 3,        ///< Reports that the handler failed. Its replies and sends were discarded.
  incomplete = 4,  ///< Like `trap`, but earlier handlers of the same request took effect.
  pending = 5,     ///< Tells the shard that received a request that one of its messages waits for the next batch.
  stuck = 6,       ///< Like `incomplete`, but the handler was answered() or failed(), and may yet succeed.
};

/// The role of an actor-to-actor message in the request/answer exchange that Context::call() starts.
enum class MessageRole : std::uint8_t {
  plain = 0,    ///< Not part of a call.
  call = 1,     ///< The request, which the target must answer.
  outcome = 2,  ///< The answer, or the callee's failure if `trap` is set. `message_type` is that of the request.
  retry = 3,    ///< A stored `outcome`, delivered again because the caller failed to handle it.
};

/// The answer that a caller has declared in its Call<>.
struct ExpectedAnswer {
  std::uint32_t type = 0;
  std::uint32_t max_bytes = 0;
};

struct EffectHeader {
  std::uint32_t length = 0;  ///< Size of the body: the string key and the payload.
  EffectKind kind = EffectKind::reply;
  MessageRole role = MessageRole::plain;
  TrapKind trap = TrapKind::none;
  std::uint8_t key_units = 0;  ///< Size of the target's stored StringKey, in 16-byte units.
  std::uint32_t message_type = 0;
  std::uint32_t target_type = 0;  ///< Type id of the destination actor, or 0 if the destination is a client.
  std::uint64_t target_key = 0;
  ExpectedAnswer answer = {};  ///< Set for a call and for its outcome.

  // The next three functions read the body, which follows the header in memory.
  [[nodiscard]] std::span<const std::byte> body() const {
    return {reinterpret_cast<const std::byte*>(this + 1), length};
  }
  [[nodiscard]] std::span<const std::byte> payload() const { return body().subspan(key_units * 16U); }
  [[nodiscard]] Address target() const {
    return {target_type, 0, target_key, StringKey::from_stored(body().first(key_units * 16U))};
  }
  /// Returns the size of the header, the body and its padding.
  [[nodiscard]] std::size_t size() const { return sizeof *this + padded_bytes(length); }
};
static_assert(sizeof(EffectHeader) == 32 && std::has_unique_object_representations_v<EffectHeader>);
static_assert(offsetof(EffectHeader, message_type) == 8 && offsetof(EffectHeader, target_key) == 16);

/// Returns the buffer space that a reply or sent message needs, including header and padding.
[[nodiscard]] constexpr std::size_t effect_bytes(std::size_t payload_bytes) {
  return sizeof(EffectHeader) + padded_bytes(payload_bytes);
}

/// Iterates over items that are stored back to back and have a size(). Does not validate the sizes.
template <class Item>
struct PackedItems {
  std::span<const std::byte> rest;

  [[nodiscard]] PackedItems begin() const { return *this; }
  [[nodiscard]] std::default_sentinel_t end() const { return {}; }
  bool operator==(std::default_sentinel_t) const { return rest.empty(); }
  const Item& operator*() const { return *reinterpret_cast<const Item*>(rest.data()); }
  void operator++() { rest = rest.subspan((**this).size()); }
};
using Effects = PackedItems<EffectHeader>;

/// A timer set by the running handler. The executor schedules it only if the handler succeeds.
struct StagedTimer {
  /// As `period_ns`, this says that the handler has cancelled the stuck timer `id`, and possibly others.
  static constexpr std::int64_t cancelled = INT64_MIN;

  std::int64_t deadline_ns = 0;
  std::uint64_t id = 0;
  std::int64_t period_ns = 0;  ///< As in TimerSlot.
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
  void begin() { use_ = {}; }

  /// Buffers an `M` as a reply. The caller may then pass the result to send_to(). Throws
  /// TrapError if a limit is exceeded.
  template <Message M, class... Args>
  EffectHeader& add(const Args&... args) {
    count_one();
    if constexpr (!detail::check_fields<M, Args...>()) {
      std::unreachable();
    } else {
      std::byte* payload = nullptr;
      const auto place = [&](std::size_t bytes)
                             __attribute__((always_inline)) { return payload = open(message_id<M>, bytes); };
      if constexpr (has_only_strings_and_scalars<M, Args...>) {
        require_not_encoding();
        builder_.write_strings<M>(place, args...);
      } else {
        write<M>(place, args...);
      }
      return reinterpret_cast<EffectHeader*>(payload)[-1];
    }
  }

  /// Like add(), for a message that is already encoded.
  EffectHeader& add_encoded(std::uint32_t message_type, std::span<const std::byte> message) {
    count_one();
    EffectHeader& effect = reinterpret_cast<EffectHeader*>(open(message_type, 0))[-1];
    append(effect, message);
    return effect;
  }
  /// Pads the payload of the latest effect to a multiple of 16 bytes, and appends `bytes`. Call before send_to().
  void append(EffectHeader& effect, std::span<const std::byte> bytes) {
    const std::size_t offset = padded_bytes(effect.length);
    if (offset + bytes.size() > limits_.message_bytes)
      detail::trap(TrapKind::effect_bytes, "message_bytes", limits_.message_bytes);
    if (padded_bytes(bytes.size()) > bytes_left())
      detail::trap(TrapKind::effect_bytes, "handler_effect_bytes", limits_.handler_effect_bytes);
    copy_padded(reinterpret_cast<std::byte*>(&effect + 1) + offset, bytes);
    effect.length = static_cast<std::uint32_t>(offset + bytes.size());
    use_.bytes += static_cast<std::uint32_t>(padded_bytes(bytes.size()));
  }

  /// Turns the latest effect into a message to an actor. Throws TrapError if the actor's key does not fit.
  void send_to(EffectHeader& effect, const Address& actor, MessageRole role) {
    effect.kind = EffectKind::send;
    effect.role = role;
    effect.target_type = actor.type;
    effect.target_key = actor.key;
    if (!actor.string_key.empty()) [[unlikely]]
      insert_key(effect, actor.string_key.stored());
  }

  /// Replaces the buffered replies and messages by the refusal `M`, and makes the handler fail when it returns. Does
  /// nothing if the handler has failed already.
  template <Message M, class... Args>
  void refuse(const Args&... args) {
    if (detail::pending_trap() != TrapKind::none) return;
    use_.bytes = use_.effects = use_.timers = 0;
    add<M>(args...).trap = TrapKind::refused;
    // Most refusals are normal results, which need no call stack.
    if (detail::pending_trap() == TrapKind::none) detail::first_trap = {TrapKind::refused, M::GetFullyQualifiedName()};
  }
  /// Discards all that was buffered after a refusal.
  void keep_only_refusal() { use_ = {.bytes = static_cast<std::uint32_t>((*Effects{staged()}).size())}; }

  /// Encodes an `M` at the address that `place(bytes)` returns, and pads it with zeros to a multiple of 16 bytes.
  /// `place` may overwrite or move the text of a string argument.
  template <Message M, class Place, class... Args>
  [[gnu::always_inline]] void write(Place&& place, const Args&... args) {
    if constexpr (!detail::check_fields<M, Args...>()) {
      std::unreachable();
    } else if constexpr (has_fixed_size<M, Args...>) {
      require_not_encoding();
      const auto& layout = builder_.layout_of<M>();
      const std::size_t bytes = layout.bytes();
      if (bytes > limits_.message_bytes) detail::trap(TrapKind::effect_bytes, "message_bytes", limits_.message_bytes);
      layout.write(place(bytes), args...);
    } else {
      const std::span<const std::byte> message = encode<M>(args...);
      copy_padded(place(message.size()), message);
    }
  }

  /// Encodes a message without adding it to the output. The bytes are valid until the next message is encoded.
  template <Message M, class... Args>
  [[nodiscard]] std::span<const std::byte> encode(const Args&... args) {
    require_not_encoding();
    use_.is_encoding = true;
    const std::unique_ptr<bool, EndEncoding> end(&use_.is_encoding);
    return builder_.encode<M>(args...);
  }

  /// Buffers a new timer. It counts towards the same limit as replies and sends.
  void add_timer(const StagedTimer& timer) {
    count_one();
    timers_[use_.timers++] = timer;
  }

  /// Records that the handler published to a stream. The event itself is part of the actor's state.
  void note_event() { use_.has_events = true; }
  [[nodiscard]] bool has_events() const { return use_.has_events; }

  /// Records that the handler called Context::stop().
  void note_stop() { use_.notes |= stopped; }
  [[nodiscard]] bool has_stopped() const { return (use_.notes & stopped) != 0; }
  /// Records that the handler may have changed the fields in its actor's Indexes or Metrics.
  void note_tracked_fields() { use_.notes |= tracked_fields; }
  /// Counts a Transaction::invoke() like an effect.
  void note_invocation() {
    use_.notes |= invoked;
    count_one();
  }
  [[nodiscard]] bool has_invoked() const { return (use_.notes & invoked) != 0; }
  /// Records that another actor of the transaction has sent a message. That message is no longer in this buffer.
  void note_participant_send() { use_.notes |= participant_sent; }
  [[nodiscard]] bool has_participant_sends() const { return (use_.notes & participant_sent) != 0; }
  /// Records that the handler called Context::random().
  void note_draw() { use_.notes |= drawn; }
  /// Records that a GroupLink has changed its link::State.
  void note_link_state() { use_.notes |= link_changed; }
  [[nodiscard]] bool has_link_state() const { return (use_.notes & link_changed) != 0; }
  /// Records that a hosted object of any actor in the transaction must be saved after the commit.
  void note_due_save() { use_.notes |= save_due; }
  [[nodiscard]] bool has_due_save() const { return (use_.notes & save_due) != 0; }
  [[nodiscard]] bool has_link_state_or_due_save() const { return (use_.notes & (link_changed | save_due)) != 0; }
  /// Returns true if any of the seven note functions above has been called.
  [[nodiscard]] bool has_notes() const { return use_.notes != 0; }
  [[nodiscard]] bool has_stop_or_tracked_fields() const { return (use_.notes & (stopped | tracked_fields)) != 0; }

  struct alignas(16) Use {
    std::uint32_t bytes = 0;
    std::uint32_t effects = 0;
    std::uint32_t timers = 0;
    bool has_events = false;
    bool is_encoding = false;
    std::uint8_t notes = 0;
    std::uint8_t zero = 0;
  };
  /// The state of the buffer before an invoked handler.
  using Mark = Use;
  [[nodiscard]] Mark mark() const { return use_; }
  /// Returns true if a handler since `mark` has left nothing that rewind() would lose, except a reply.
  [[nodiscard]] bool has_at_most_a_reply_since(const Mark& mark) const {
    if (use_.has_events || (use_.notes & (stopped | of_transaction)) != 0 || use_.timers != mark.timers) return false;
    return use_.effects == mark.effects ||
           (use_.effects == mark.effects + 1 && use_.bytes != mark.bytes &&
            reinterpret_cast<const EffectHeader*>(block_.get() + mark.bytes)->kind == EffectKind::reply);
  }
  void rewind(const Mark& mark) { use_ = mark; }
  /// Returns the effects that follow `mark`. A refusal invalidates all marks.
  [[nodiscard]] std::span<std::byte> staged_since(const Mark& mark) const {
    return {block_.get() + mark.bytes, use_.bytes - mark.bytes};
  }
  /// Removes all but `kept_bytes` of those effects. The `answers` among them no longer count towards handler_effects.
  void drop_effects_since(const Mark& mark, std::size_t kept_bytes, std::uint32_t answers) {
    use_.bytes = mark.bytes + static_cast<std::uint32_t>(kept_bytes);
    use_.effects -= answers;
  }
  void drop_timers_since(const Mark& mark) { use_.timers = mark.timers; }
  /// These two functions enclose the handler of another actor, whose events and stop are its own.
  void clear_notes() {
    use_.has_events = false;
    use_.notes &= invoked | of_transaction;
  }
  void restore_notes(const Mark& mark) {
    use_.has_events = mark.has_events;
    use_.notes = mark.notes | (use_.notes & of_transaction);
  }

  /// Discards the buffered output, and buffers an effect of the executor instead. Returns the space for its payload,
  /// which is at most message_bytes. The caller must fill that space and its padding.
  std::byte* replace_by(const EffectHeader& header) {
    use_ = {.bytes = static_cast<std::uint32_t>(header.size())};
    return reinterpret_cast<std::byte*>(::new (static_cast<void*>(block_.get())) EffectHeader(header) + 1);
  }
  [[nodiscard]] EffectHeader& first() { return *reinterpret_cast<EffectHeader*>(block_.get()); }

  [[nodiscard]] const Limits& limits() const { return limits_; }
  [[nodiscard]] std::uint32_t effects_left() const {
    return limits_.handler_effects - std::min(use_.effects, limits_.handler_effects);
  }
  [[nodiscard]] std::uint32_t bytes_left() const { return limits_.handler_effect_bytes - use_.bytes; }
  [[nodiscard]] std::span<const std::byte> staged() const { return {block_.get(), use_.bytes}; }
  [[nodiscard]] std::span<const StagedTimer> timers() const { return {timers_.get(), use_.timers}; }

 private:
  struct Deallocate {
    void operator()(std::byte* block) const { ::operator delete(block, std::align_val_t{64}); }
  };
  struct EndEncoding {
    void operator()(bool* is_encoding) const { *is_encoding = false; }
  };
  enum Note : std::uint8_t {
    stopped = 1,
    tracked_fields = 2,
    invoked = 4,
    participant_sent = 8,
    drawn = 16,
    link_changed = 32,
    save_due = 64,
    of_transaction = participant_sent | save_due,  ///< These notes outlast an invoked handler.
  };

  /// Adds the header of a reply, and returns the space for its payload.
  [[gnu::always_inline]] std::byte* open(std::uint32_t message_type, std::size_t payload_bytes) {
    const std::size_t end = use_.bytes + effect_bytes(payload_bytes);
    if (end > limits_.handler_effect_bytes)
      detail::trap(TrapKind::effect_bytes, "handler_effect_bytes", limits_.handler_effect_bytes);
    std::byte* const header = block_.get() + std::exchange(use_.bytes, static_cast<std::uint32_t>(end));
    ::new (static_cast<void*>(header))
        EffectHeader{.length = static_cast<std::uint32_t>(payload_bytes), .message_type = message_type};
    return header + sizeof(EffectHeader);
  }
  [[gnu::noinline]] void insert_key(EffectHeader& effect, std::span<const std::byte> key) {
    if (key.size() > bytes_left())
      detail::trap(TrapKind::effect_bytes, "handler_effect_bytes", limits_.handler_effect_bytes);
    auto* const body = reinterpret_cast<std::byte*>(&effect + 1);
    std::memmove(body + key.size(), body, padded_bytes(effect.length));
    std::memcpy(body, key.data(), key.size());
    effect.key_units = static_cast<std::uint8_t>(key.size() / 16);
    effect.length += static_cast<std::uint32_t>(key.size());
    use_.bytes += static_cast<std::uint32_t>(key.size());
  }

  void count_one() {
    if (use_.effects++ >= limits_.handler_effects)
      detail::trap(TrapKind::too_many_effects, "handler_effects", limits_.handler_effects);
  }
  /// A lazy field, such as a range or a function, runs application code while the one MessageBuilder is in use.
  void require_not_encoding() const {
    if (use_.is_encoding)
      detail::trap(TrapKind::misuse,
                   "a field of a message must not reply, send, publish or set a timer while the message is encoded; "
                   "do that first, and pass the results as the field");
  }

  Use use_;
  Limits limits_;
  MessageBuilder builder_;
  std::unique_ptr<std::byte, Deallocate> block_;
  std::unique_ptr<StagedTimer[]> timers_;
};

}  // namespace lockstep
