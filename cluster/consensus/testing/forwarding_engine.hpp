// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Engine decorator for tests. Subclasses override hooks to observe or alter inputs and outputs. Not thread-safe.

#include <algorithm>
#include <iterator>
#include <memory>
#include <type_traits>
#include <utility>

#include "cluster/consensus/engine.hpp"

namespace lockstep::consensus::testing {

class ForwardingEngine : public Engine {
 public:
  explicit ForwardingEngine(std::unique_ptr<Engine> inner) : inner_(std::move(inner)) {}

  Result<void> start(std::uint64_t now_ms, StoredState state, Update& update) override {
    before_start(state);
    return pass(now_ms, update, [&](Update& own) { return inner_->start(now_ms, std::move(state), own); });
  }
  Result<void> receive(std::uint64_t now_ms, Message message, Update& update) override {
    before_receive(message);
    return pass(now_ms, update, [&](Update& own) { return inner_->receive(now_ms, std::move(message), own); });
  }
  Result<void> persisted(std::uint64_t now_ms, Ticket ticket, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->persisted(now_ms, ticket, own); });
  }
  Result<void> installed(std::uint64_t now_ms, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->installed(now_ms, own); });
  }
  Result<void> timeout(std::uint64_t now_ms, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->timeout(now_ms, own); });
  }
  Result<Index> submit(std::uint64_t now_ms, std::span<const Descriptor> batches, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->submit(now_ms, batches, own); });
  }
  Result<void> submit_committed(std::uint64_t now_ms, Index count, const Descriptor& last, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->submit_committed(now_ms, count, last, own); });
  }
  Result<Index> change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->change_membership(now_ms, membership, own); });
  }
  Result<void> applied(std::uint64_t now_ms, Index index, Update& update) override {
    before_applied(index);
    return pass(now_ms, update, [&](Update& own) { return inner_->applied(now_ms, index, own); });
  }
  [[nodiscard]] Result<SnapshotMark> mark(Index index) const override { return inner_->mark(index); }
  Result<void> snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) override {
    return pass(now_ms, update,
                [&](Update& own) { return inner_->snapshot_taken(now_ms, std::move(snapshot), trailing, own); });
  }
  Result<void> transfer(std::uint64_t now_ms, NodeId to, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->transfer(now_ms, to, own); });
  }
  Result<void> catch_up(std::uint64_t now_ms, NodeId member, Update& update) override {
    return pass(now_ms, update, [&](Update& own) { return inner_->catch_up(now_ms, member, own); });
  }
  void hint(std::uint64_t now_ms, Update& update) override {
    (void)pass(now_ms, update, [&](Update& own) -> Result<void> {
      inner_->hint(now_ms, own);
      return Result<void>{};
    });
  }
  void leader_gone(std::uint64_t now_ms, NodeId peer) override {
    inner_->leader_gone(now_ms, peer);
    status_ = inner_->status();
  }
  void may_lead(bool allowed) override { inner_->may_lead(allowed); }
  void start_recovery() override {
    inner_->start_recovery();
    status_ = inner_->status();
  }
  void limit_recovery_target(Term term, Index last_index) override {
    inner_->limit_recovery_target(term, last_index);
    status_ = inner_->status();
  }
  [[nodiscard]] const Membership& membership() const override { return inner_->membership(); }
  [[nodiscard]] const Entry* entry(Index index) const override { return inner_->entry(index); }
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId member) const override { return inner_->progress(member); }

 protected:
  virtual void before_start(StoredState& /*state*/) {}
  virtual void before_receive(Message& /*message*/) {}
  virtual void before_applied(Index& /*index*/) {}
  /// Runs after each forwarded call, before the caller sees the Update. May call the wrapped engine.
  virtual void after(std::uint64_t /*now_ms*/, Update& /*update*/) {}
  /// Lets a subclass change the value that status() returns.
  virtual void adjust(Status& /*status*/) {}

  [[nodiscard]] Engine& inner() { return *inner_; }

 private:
  template <class Call>
  std::invoke_result_t<Call, Update&> pass(std::uint64_t now_ms, Update& update, Call call) {
    Update own;
    auto result = call(own);
    after(now_ms, own);
    status_ = inner_->status();
    adjust(status_);
    if (own.vote) update.vote = own.vote;
    if (own.install) update.install = std::move(own.install);
    std::ranges::move(own.appends, std::back_inserter(update.appends));
    std::ranges::move(own.messages, std::back_inserter(update.messages));
    return result;
  }

  std::unique_ptr<Engine> inner_;
};

}  // namespace lockstep::consensus::testing
