// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The Shelf actor, shared by the server, the client and the test.

#include <lockstep/actor.hpp>

#include <cstdint>
#include <limits>

#include "shelf_bfbs_generated.h"  // Defines AddBinarySchema.
#include "shelf_generated.h"

namespace shelf {

struct Shelf {
  static constexpr auto name = "shelf.Shelf";  // Stored in the journal. Never rename.
  using Accepts = lockstep::Accepts<Add, Take, HowMany>;
  using Schema = AddBinarySchema;

  lockstep::Map<std::uint64_t, std::uint32_t> items;

  void on(const Add& m, lockstep::Context& cx) {
    std::uint32_t& count = items[m.item()];
    if (m.count() > std::numeric_limits<std::uint32_t>::max() - count) return cx.reply<Short>(m.item(), count);
    count += m.count();
    cx.reply<Stock>(m.item(), count);
  }

  void on(const Take& m, lockstep::Context& cx) {
    std::uint32_t* count = items.get_if(m.item());
    if (count == nullptr || *count < m.count()) return cx.reply<Short>(m.item(), count == nullptr ? 0U : *count);
    *count -= m.count();
    cx.reply<Stock>(m.item(), *count);
  }

  void on(const HowMany& m, lockstep::Query& q) const { q.reply<Stock>(m.item(), items.get(m.item(), 0)); }
};

}  // namespace shelf
