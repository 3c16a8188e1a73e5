// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/testing/canvas.hpp"

#include "catalog_generated.h"
#include "lockstep/run.hpp"

namespace catalog {

/// Returns and publishes each item that it gets, unless its price is negative.
struct ShelfActor {
  static constexpr auto name = "catalog.Shelf";
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Item, old::Item, Shelf>>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<Item, Item, lockstep::Refusal<TooCheap>>,
                                    lockstep::ReplyTo<old::Item, void>, lockstep::ReplyTo<Shelf, old::Item>>;
  using PublicStreams = lockstep::PublicStreams<lockstep::for_users("items")>;
  using Keys = lockstep::StringKeys<16>;

  lockstep::Stream<4096, Item> items;

  void on(const Item& m, lockstep::Context& cx) {
    if (m.price() < lockstep::Fixed<2>()) return cx.refuse<TooCheap>({.least = *lockstep::Fixed<2>::parse("0.01")});
    cx.publish<Item>(items, m);
    cx.reply<Item>(m);
  }
  void on(const old::Item&, lockstep::Context&) {}
  void on(const Shelf&, lockstep::Query& q) const { q.reply<old::Item>({.code = 7}); }
};

}  // namespace catalog

int main(int argc, char** argv) {
  return lockstep::run<lockstep::drawing::Canvas, catalog::ShelfActor>(argc, argv);
}
