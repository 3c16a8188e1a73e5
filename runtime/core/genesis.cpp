// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/genesis.hpp"

#include <fmt/format.h>
#include <sys/random.h>
#include <unistd.h>

#include <algorithm>

#include "base/state_digest.hpp"
#include "control_generated.h"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/effects.hpp"
#include "lockstep/detail/message.hpp"
#include "runtime/core/placement.hpp"

namespace lockstep {
namespace {

template <auto Member>
constexpr LimitField limit_field(const char* name, std::uint64_t lowest, std::uint64_t highest, const char* help) {
  const auto get = [](const Limits& limits) -> std::uint64_t { return limits.*Member; };
  const auto set = [](Limits& limits, std::uint64_t value) {
    limits.*Member = static_cast<std::remove_reference_t<decltype(limits.*Member)>>(value);
  };
  return {name, lowest, highest, help, get, set};
}

constexpr LimitField all_limit_fields[] = {
    limit_field<&Limits::shards>("shards", 1, Placement::shards_limit,
                                 "Number of shards (groups of actors). Affects execution order."),
    limit_field<&Limits::max_rounds>(
        "max_rounds", 1, 4096,
        "Longest chain of actor messages that one batch runs. Later batches continue longer chains."),
    limit_field<&Limits::checkpoint_interval>("checkpoint_interval", 1, 1U << 30U,
                                              "Number of journal records between checkpoints (state hashes)."),
    limit_field<&Limits::message_bytes>("message_bytes", 256, message_bytes_limit,
                                        "Maximum encoded size of a request, query, reply, actor message or timer."),
    limit_field<&Limits::handler_effects>("handler_effects", 1, 1U << 20U,
                                          "Maximum number of replies, sends and timers from one handler."),
    limit_field<&Limits::handler_effect_bytes>(
        "handler_effect_bytes", 512, 1U << 31U,
        "Maximum total size of one handler's replies and sends. 0 selects a size automatically."),
    limit_field<&Limits::handler_write_bytes>("handler_write_bytes", UndoLog::min_budget_bytes, 1U << 31U,
                                              "Size of one handler's undo log. 0 selects a size automatically."),
    limit_field<&Limits::cascade_bytes>(
        "cascade_bytes", 4096, 1ULL << 36U,
        "Maximum bytes of the messages that one request or timer causes in a batch. 0 selects a size automatically."),
    limit_field<&Limits::shard_send_bytes>(
        "shard_send_bytes", 1, 1U << 30U,
        "Bytes of actor messages that a shard sends before it waits for the receivers."),
    limit_field<&Limits::shard_memory_bytes>("shard_memory_bytes", 256, 1ULL << 46U,
                                             "Maximum total size of the actors of one shard."),
    limit_field<&Limits::max_sessions>("max_sessions", 1, 1U << 24U, "Maximum number of open client sessions."),
    limit_field<&Limits::reply_window>("reply_window", 1, 65'535,
                                       "Maximum number of unacknowledged requests per session."),
    limit_field<&Limits::session_reply_bytes>(
        "session_reply_bytes", 256, 1U << 31U,
        "Size of the replies that a shard caches for one session. 0 selects a size automatically."),
    limit_field<&Limits::session_expiry_ms>("session_expiry_ms", 1000, UINT32_MAX,
                                            "Idle time after which a session expires."),
    limit_field<&Limits::idempotency_window_ms>("idempotency_window_ms", 1000, UINT32_MAX,
                                                "Time for which an HTTP Idempotency-Key is remembered."),
    limit_field<&Limits::reply_bytes>("reply_bytes", 65'536, 1ULL << 40U,
                                      "Memory for the stored replies of all sessions and idempotency keys."),
};

std::unexpected<Error> invalid_limit(const char* name, std::uint64_t value, const std::string& wanted) {
  return fail(ErrorCode::usage, fmt::format("[genesis] {} is {}, but must be {}", name, value, wanted));
}

}  // namespace

Genesis::Genesis(const Limits& limits, std::uint64_t application_digest, std::uint64_t seed)
    : Limits(limits), application(application_digest), cluster_seed(seed) {
  const std::uint32_t four_messages = 4 * ((message_bytes + 15) & ~15U);
  // The default allows 1280 bytes per reply or sent message, which covers 1 KiB of data plus headers.
  if (handler_effect_bytes == 0) handler_effect_bytes = four_messages + 1280 * handler_effects;
  if (handler_write_bytes == 0) handler_write_bytes = std::max({32U << 20U, four_messages, 512 * handler_effects});
  if (cascade_bytes == 0) cascade_bytes = std::max<std::uint64_t>(256U << 20U, 2ULL * handler_effect_bytes);
  if (session_reply_bytes == 0) session_reply_bytes = std::max(32U << 20U, 32 * message_bytes);
}

std::span<const LimitField> limit_fields() {
  return all_limit_fields;
}

Result<void> validate(const Genesis& genesis) {
  for (const LimitField& field : limit_fields()) {
    if (const std::uint64_t value = field.get(genesis); value < field.lowest || value > field.highest)
      return invalid_limit(field.name, value, fmt::format("{} to {}", field.lowest, field.highest));
  }
  if (const std::size_t least = effect_bytes(genesis.message_bytes); genesis.handler_effect_bytes < least)
    return invalid_limit("handler_effect_bytes", genesis.handler_effect_bytes,
                         fmt::format("at least {} to hold one message of message_bytes", least));
  if (genesis.session_reply_bytes < genesis.message_bytes)
    return invalid_limit("session_reply_bytes", genesis.session_reply_bytes, "at least message_bytes");
  if (genesis.handler_write_bytes % 16 != 0)
    return invalid_limit("handler_write_bytes", genesis.handler_write_bytes, "a multiple of 16");
  return {};
}

std::vector<std::byte> encode(const Genesis& genesis) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.ForceDefaults(true);
  control::GenesisBuilder table(fbb);
  const control::HashSecret secret(genesis.hash_secret[0], genesis.hash_secret[1]);
  table.add_hash_secret(&secret);
  table.add_shard_send_bytes(genesis.shard_send_bytes);
  table.add_cascade_bytes(genesis.cascade_bytes);
  table.add_shard_memory_bytes(genesis.shard_memory_bytes);
  table.add_checkpoint_interval(genesis.checkpoint_interval);
  table.add_cluster_seed(genesis.cluster_seed);
  table.add_application(genesis.application);
  table.add_reply_bytes(genesis.reply_bytes);
  table.add_idempotency_window_ms(genesis.idempotency_window_ms);
  table.add_session_expiry_ms(genesis.session_expiry_ms);
  table.add_session_reply_bytes(genesis.session_reply_bytes);
  table.add_max_sessions(genesis.max_sessions);
  table.add_reply_window(genesis.reply_window);
  table.add_handler_write_bytes(genesis.handler_write_bytes);
  table.add_message_bytes(genesis.message_bytes);
  table.add_handler_effect_bytes(genesis.handler_effect_bytes);
  table.add_handler_effects(genesis.handler_effects);
  table.add_max_rounds(genesis.max_rounds);
  table.add_shards(genesis.shards);
  table.add_hash_version(state_hash_version);
  if (genesis.release != 1) {
    table.add_release(genesis.release);
    table.add_frozen_batch(genesis.frozen_batch);
  }
  fbb.ForceDefaults(false);
  table.add_executable(genesis.executable);
  table.add_oldest_release(genesis.history.oldest_release);
  table.add_hook_actor_type(genesis.history.hook_actor_type);
  table.add_rolled_back_release(genesis.history.rolled_back_release);
  fbb.Finish(table.Finish());
  const auto bytes = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  return {bytes.begin(), bytes.end()};
}

Result<Genesis> decode_genesis(std::span<const std::byte> payload) {
  if (!verify<control::Genesis>(payload)) {
    return fail(ErrorCode::corrupt, "the journal's first record (genesis) is not a valid lockstep.control.Genesis");
  }
  const auto& read = decode<control::Genesis>(payload.data());
  if (read.hash_version() != state_hash_version)
    return fail(ErrorCode::incompatible, fmt::format("the journal uses state hash version {}, but this program uses "
                                                     "version {}; use the lockstep version that wrote it",
                                                     read.hash_version(), state_hash_version));
  if (read.hash_secret() == nullptr)
    return fail(ErrorCode::incompatible,
                "the journal's first record (genesis) has no hash secret; use the lockstep version that wrote it");
  const Limits limits{
      .shards = read.shards(),
      .max_rounds = read.max_rounds(),
      .checkpoint_interval = read.checkpoint_interval(),
      .message_bytes = read.message_bytes(),
      .handler_effects = read.handler_effects(),
      .handler_effect_bytes = read.handler_effect_bytes(),
      .handler_write_bytes = read.handler_write_bytes(),
      .cascade_bytes = read.cascade_bytes(),
      .shard_send_bytes = read.shard_send_bytes(),
      .shard_memory_bytes = read.shard_memory_bytes(),
      .max_sessions = read.max_sessions(),
      .reply_window = read.reply_window(),
      .session_reply_bytes = read.session_reply_bytes(),
      .session_expiry_ms = read.session_expiry_ms(),
      .idempotency_window_ms = read.idempotency_window_ms(),
      .reply_bytes = read.reply_bytes(),
  };
  Genesis genesis(limits, read.application(), read.cluster_seed());
  genesis.release = read.release();
  genesis.frozen_batch = read.frozen_batch();
  genesis.executable = read.executable();
  genesis.history = {read.oldest_release(), read.hook_actor_type(), read.rolled_back_release()};
  genesis.hash_secret = {read.hash_secret()->low(), read.hash_secret()->high()};
  LOCKSTEP_TRY(validate(genesis));
  return genesis;
}

Digest genesis_digest(const Genesis& genesis) {
  return xxh3_128(encode(genesis));
}

Digest settings_digest(Genesis genesis) {
  genesis.hash_secret = unknown_hash_secret;
  return genesis_digest(genesis);
}

std::uint64_t secure_random() {
  std::uint64_t number = 0;
  const ssize_t drawn = TEMP_FAILURE_RETRY(::getrandom(&number, sizeof number, 0));
  LOCKSTEP_ASSERT(drawn == sizeof number, "getrandom must fill the buffer");
  return number;
}

HashSecret generate_hash_secret() {
  return {secure_random(), secure_random()};
}

}  // namespace lockstep
