// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Generates the values of Context::random() for one executor.
///
/// Each transaction draws from a sequence of its own. The sequence is chosen by facts that `restore --without` keeps:
/// the actor, the sequence number of the cause, and the batch. It does not depend on the actor's earlier requests.
///
/// One cause can send an actor several equal messages. They get different sequences, because the choice includes the
/// number of such messages that have drawn before. Those counts last for one batch, so they are not a
/// part of the state.
///
/// Executor thread only.

#include <cstdint>
#include <memory_resource>
#include <unordered_map>
#include <utility>

#include "lockstep/context.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/crash/invocation_monitor.hpp"

namespace lockstep {

class RandomNumbers final : public detail::RandomSource {
 public:
  /// `delivery` and `invocation` describe the first handler of the running transaction.
  RandomNumbers(const Genesis& genesis, const Delivery* const& delivery, const InvocationInfo& invocation,
                EffectStage& stage)
      : cluster_seed_(genesis.cluster_seed),
        key_(key_of(genesis.hash_secret)),
        delivery_(delivery),
        invocation_(invocation),
        stage_(stage) {}

  [[nodiscard]] std::uint64_t draw() override {
    if (draws_ == 0) choose_sequence();
    const std::uint64_t input[] = {cause_.low, cause_.high, repeats_, draws_};
    ++draws_;
    return cluster_seed_ == 0 ? siphash13(key_, object_bytes(input)) : xxh3_64(object_bytes(input), cluster_seed_);
  }

  /// Call when a transaction that may have drawn has ended, even if it has failed.
  void end_transaction() {
    const bool has_drawn = std::exchange(draws_, 0) != 0;
    if (!has_drawn || is_request()) return;
    if (counted_batch_ != invocation_.id.batch) counts_.clear();
    counted_batch_ = invocation_.id.batch;
    ++counts_[cause_.low];
  }

 private:
  /// Clients choose the inputs of the hash tables, so random() must not use the same key.
  [[nodiscard]] static HashSecret key_of(const HashSecret& secret) {
    return {siphash13(secret, std::as_bytes(std::span("random 0"))),
            siphash13(secret, std::as_bytes(std::span("random 1")))};
  }

  /// A client's request is delivered once, so it needs no count.
  [[nodiscard]] bool is_request() const { return delivery_->sender.type == 0; }

  void choose_sequence() {
    const Delivery& delivery = *delivery_;
    // The ID of a timer depends on the actor's earlier timers, so the payload tells two timers apart instead.
    const std::uint64_t timer = delivery.is_timer() ? xxh3_64(delivery.payload, 0) : 0;
    const std::uint64_t cause[] = {
        delivery.target.type,  delivery.target.key, delivery.sender.type, delivery.sender.key,
        delivery.message_type, delivery.cause_seq,  invocation_.id.batch, timer};
    cause_ = xxh3_128(object_bytes(cause));
    const auto counted = counted_batch_ == invocation_.id.batch ? counts_.find(cause_.low) : counts_.end();
    repeats_ = counted != counts_.end() ? counted->second : 0;
    stage_.note_draw();
  }

  std::uint64_t draws_ = 0;
  Digest cause_;
  std::uint64_t repeats_ = 0;
  const std::uint64_t cluster_seed_;
  const HashSecret key_;
  const Delivery* const& delivery_;
  const InvocationInfo& invocation_;
  EffectStage& stage_;
  std::uint64_t counted_batch_ = 0;
  std::pmr::unsynchronized_pool_resource pool_;  // Reuses the nodes of earlier batches.
  std::pmr::unordered_map<std::uint64_t, std::uint64_t> counts_{&pool_};
};

}  // namespace lockstep
