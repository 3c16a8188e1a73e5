// SPDX-License-Identifier: Apache-2.0
#include "replay/divergence/store_finder.hpp"

#include <algorithm>

#include "replay/divergence/store_watch.hpp"

namespace lockstep {
namespace {

class StoreFinder final : InvocationObserver {
 public:
  StoreFinder(Replayer& replayer, const ChooseValues& choose)
      : host_(replayer.execution().host(0)),
        output_(host_.stage().staged().data(), replayer.genesis().handler_effect_bytes),
        choose_(choose) {
    host_.observe_invocations(this);
  }
  ~StoreFinder() { host_.observe_invocations(nullptr); }

  void resolve_stores() {
    if (values_ == nullptr) return;
    Symbolizer symbolizer;
    for (std::size_t i = 0; i < values_->size(); ++i) (*values_)[i].stores = watch_.stores(i, symbolizer);
  }

 private:
  void before(const Actor& actor, const Handler&, const Delivery& delivery) override {
    if (values_ != nullptr) return;
    values_ = choose_(host_.invocation().id, actor, delivery);
    if (values_ == nullptr) return;
    // Map the arena's whole capacity now. The arena then shares no page with other data, and blocks that the handler
    // has yet to allocate already have an address that can be watched.
    actor.arena->reserve_guard(std::max(actor.arena->capacity_bytes(), GrowingBuffer::mapped_bytes));
    const std::span<const std::byte> arena(actor.arena->image().data(), actor.arena->capacity_bytes());
    for (const ValueDifference& value : *values_) {
      const auto memory = value.kind == ValueDifference::Kind::effect ? output_ : arena;
      watch_.add(value.offset + value.size <= memory.size() ? memory.subspan(value.offset, value.size)
                                                            : memory.first(0));
    }
    watch_.start();
  }
  void after(TrapKind, std::span<const std::byte>) override { watch_.stop(); }
  void started() override {}
  void settled() override {}
  void on_write_event(const Arena&, WriteEvent, std::uint64_t, std::uint64_t) override {}

  ActorHost& host_;
  std::span<const std::byte> output_;
  const ChooseValues& choose_;
  ValueDifferences* values_ = nullptr;
  StoreWatch watch_;
};

}  // namespace

Result<void> find_stores(Replayer& replayer, std::uint64_t batch, const ChooseValues& choose) {
  LOCKSTEP_TRY(replayer.run_through(batch - 1));
  StoreFinder finder(replayer, choose);
  LOCKSTEP_TRY(replayer.run_through(batch));
  finder.resolve_stores();
  return {};
}

}  // namespace lockstep
