// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <cstdint>
#include <vector>

#include "bench/instructions/workload.hpp"
#include "venue.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t book_depth = 10'000;

/// Hosts the engine of examples/venue, and publishes its events. It omits the settlement, which is no cost of hosting.
struct HostedBook {
  static constexpr auto name = "venue.Book";
  using Accepts = lockstep::Accepts<venue::Add, venue::Cancel>;

  Hosted<venue::Engine> engine;
  Stream<1U << 20U, venue::Fill, venue::Cancelled> feed;

  void on(const venue::Add& m, Context& cx) {
    if (const char* why = engine->book.check(m.id(), m.price(), m.quantity()))
      return cx.refuse<venue::Rejected>(m.id(), why);
    publish(engine.apply(cx, m), cx);
  }

  void on(const venue::Cancel& m, Context& cx) {
    if (!engine->book.contains(m.id())) return cx.refuse<venue::Rejected>(m.id(), "unknown");
    publish(engine.apply(cx, m), cx);
  }

  void publish(const std::vector<venue::Event>& events, Context& cx) {
    for (const venue::Event& event : events) {
      if (event.quantity == 0) {
        cx.publish<venue::Cancelled>(feed, event.id);
      } else {
        cx.publish<venue::Fill>(feed, event.id, event.maker, event.price, event.quantity);
      }
    }
  }
};

/// An order, or a cancellation if `quantity` is 0.
struct FlowOrder {
  std::uint64_t id = 0;
  std::uint64_t other = 0;
  std::int64_t price = 0;
  std::uint32_t quantity = 0;
  bool is_sell = false;
  std::uint64_t account = 0;
};

/// Fills a book, and then keeps its depth: 45% of the orders rest, 10% cross, and 45% are cancellations.
class OrderFlow {
 public:
  const FlowOrder& at(std::uint64_t index) {
    while (orders_.size() <= index) orders_.push_back(next());
    return orders_[index];
  }

 private:
  FlowOrder next() {
    if (orders_.size() >= book_depth && random_below(10) == 0) return add(/*crosses=*/true);
    if (resting_.size() <= book_depth) return add(/*crosses=*/false);
    std::uint64_t& victim = resting_[random_below(resting_.size())];
    const FlowOrder cancellation{.id = victim};
    victim = resting_.back();
    resting_.pop_back();
    return cancellation;
  }

  FlowOrder add(bool crosses) {
    FlowOrder order{.id = ++last_id_, .is_sell = random_below(2) == 1, .account = random_below(16)};
    const std::int64_t distance = crosses ? -100 : 1 + static_cast<std::int64_t>(random_below(100));
    order.price = order.is_sell ? 10'000 + distance : 10'000 - distance;
    order.quantity = 1 + static_cast<std::uint32_t>(random_below(crosses ? 20 : 100));
    if (crosses) return order;
    if (random_below(50) == 0) order.other = order.id - 1;
    resting_.push_back(order.id);
    return order;
  }

  /// Uses xorshift64 (Marsaglia, 2003).
  std::uint64_t random_below(std::uint64_t bound) {
    random_ ^= random_ << 13U;
    random_ ^= random_ >> 7U;
    random_ ^= random_ << 17U;
    return random_ % bound;
  }

  std::uint64_t random_ = 88172645463325252U;
  std::uint64_t last_id_ = 0;
  std::vector<std::uint64_t> resting_;
  std::vector<FlowOrder> orders_;
};

void send_flow_order(std::uint64_t index, LoadCommand& command) {
  static OrderFlow flow;
  const FlowOrder& order = flow.at(index);
  const auto book = ref<HostedBook>(1);
  if (order.quantity == 0) return command.ask<venue::Cancel>(book, order.id);
  command.ask<venue::Add>(book, order.id, fmt::format("a{}", order.account), order.is_sell, order.price, order.quantity,
                          order.other, false);
}

}  // namespace

/// The counted requests are about two periods between saves, and include two saves.
CountedWorkload hosted_workload() {
  return {.application = application<HostedBook>(),
          .request = send_flow_order,
          .fill_requests = 100'000,
          .counted_requests = 80'000};
}

}  // namespace lockstep::bench
