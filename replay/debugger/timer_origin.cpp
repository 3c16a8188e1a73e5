// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/timer_origin.hpp"

#include <utility>

#include "replay/debugger/invocation_record.hpp"
#include "runtime/executor/diagnostics/observers.hpp"

namespace lockstep {
namespace {

/// Remembers the latest delivery that has made a timer pending. An actor that is created again reuses its timer IDs.
class SetterWatch final : DeliveryObserver {
 public:
  SetterWatch(Replayer& replayer, const TimerName& timer) : replayer_(replayer), timer_(timer) {
    replayer_.execution().executor(0).observe_deliveries(this);
  }
  ~SetterWatch() { replayer_.execution().executor(0).observe_deliveries(nullptr); }
  SetterWatch(const SetterWatch&) = delete;
  SetterWatch& operator=(const SetterWatch&) = delete;

  [[nodiscard]] bool is_pending() const {
    const Actor* const actor = replayer_.execution().host(0).find(timer_.actor);
    return actor != nullptr && find_timer_slot(*actor, std::to_underlying(timer_.id)) != nullptr;
  }
  [[nodiscard]] const std::optional<TimerOrigin>& origin() const { return origin_; }

 private:
  [[nodiscard]] bool may_set_timer(const Delivery& delivery) const {
    return delivery.target == timer_.actor || replayer_.application().has_transactions();
  }

  void begin_delivery(const ObservedDelivery& observed) override {
    was_pending_ = may_set_timer(observed.delivery) && is_pending();
  }
  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte>) override {
    if (was_pending_ || !may_set_timer(observed.delivery) || !is_pending()) return;
    origin_ = TimerOrigin{observed.id, std::nullopt};
    if (const std::optional<RequestId> request = request_of(observed.delivery)) origin_->seq = request->seq;
  }

  Replayer& replayer_;
  const TimerName& timer_;
  bool was_pending_ = false;
  std::optional<TimerOrigin> origin_;
};

}  // namespace

Result<std::optional<TimerOrigin>> find_timer_origin(const DataDirectory& directory, const Application& application,
                                                     const TimerName& timer, const Position& position,
                                                     const std::function<void(std::uint64_t seq)>& on_progress) {
  for (std::uint64_t before = position.batch; before > directory.first().batch;) {
    const auto replayer =
        LOCKSTEP_TRY(Replayer::open(directory, application, before - 1, {.on_progress = on_progress}));
    if (replayer->start().batch >= before) break;  // No earlier snapshot is usable.
    before = replayer->start().batch;

    SetterWatch watch(*replayer, timer);
    if (watch.is_pending()) continue;
    LOCKSTEP_TRY(replayer->run_to(position));
    return watch.origin();
  }
  return std::nullopt;
}

}  // namespace lockstep
