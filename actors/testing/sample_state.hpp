// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A sample actor state that uses every container, for the tests and the fuzzer of StateView.

#include <chrono>
#include <string>
#include <vector>

#include "lockstep/array.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/standalone_arena.hpp"
#include "lockstep/fixed.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "lockstep/optional.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/state_view.hpp"
#include "lockstep/string.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::testing {

struct SampleState {
  struct Account {
    String owner;
    std::int64_t cents = 0;
  };
  struct Bid {  // Sorted by descending price.
    Fixed<2> price;
    friend bool operator==(const Bid&, const Bid&) = default;
    friend auto operator<=>(const Bid& a, const Bid& b) { return b.price <=> a.price; }
  };
  struct Tree {
    Vector<Tree> children;
  };

  Map<std::int32_t, Account> accounts;
  Map<Bid, std::int16_t> bids;
  Map<String, std::int16_t> names;
  HashMap<String, std::int16_t> tokens;
  HashMap<std::int16_t, double> rates;
  Vector<std::int16_t> list;
  Ring<std::int16_t> queue;
  Pool<std::int16_t> pool;
  Optional<Account> last;
  Array<std::chrono::seconds, 2> limits;
  Tree tree;

  void add(std::int16_t n) {
    const std::string name = "customer " + std::to_string(n);
    accounts[n] = {String(name), n};
    bids[{Fixed<2>::of_units(n)}] = names[name] = tokens[name] = n;
    rates[n] = n / 2.0;
    list.push_back(n);
    queue.push_back(n);
    pool.insert(n);
  }
};

inline const StateDescriptor& sample_descriptor() {
  static const StateDescriptor descriptor = describe_state<SampleState>();
  return descriptor;
}

/// Returns the bytes of an arena that holds a SampleState, after `fill(state)` has run.
template <class Fill>
std::vector<std::byte> sample_image(Fill&& fill) {
  StandaloneArena memory(std::uint64_t{4} << 20);
  std::byte* const block = memory.arena().at(memory.arena().allocate(sizeof(ActorHeader) + sizeof(SampleState)));
  fill(*::new (block + sizeof(ActorHeader)) SampleState{});
  memory.commit();
  return memory.copy_image();
}

/// Corrupts the bytes of a sample state and its descriptor, then runs each kind of StateView read on the result. Each
/// group of 3 bytes in `edits` is a 2-byte position and the byte to store there. Returns the number of reads that
/// failed.
inline int read_corrupt_sample(std::span<const std::uint8_t> edits) {
  static const std::vector<std::byte> original = sample_image([](SampleState& state) {
    for (std::int16_t n = 995; n < 1005; ++n) state.add(n);
    for (std::int16_t n = 0; n < 50; ++n) state.names[std::to_string(n)] = n;
    state.tree.children.emplace_back().children.emplace_back();
  });
  std::vector<std::byte> image = original;
  std::string text = sample_descriptor().encode();
  for (; edits.size() >= 3; edits = edits.subspan(3)) {
    const std::size_t at = (edits[0] * 256U + edits[1]) % (image.size() + text.size());
    if (at < image.size()) {
      image[at] = std::byte{edits[2]};
    } else {
      text[at - image.size()] = static_cast<char>(edits[2]);
    }
  }
  const auto descriptor = StateDescriptor::decode(text);
  if (!descriptor) return 1;
  static_cast<void>(compare(sample_descriptor(), *descriptor));
  int failures = 0;
  const auto attempt = [&](auto read) {
    try {
      read(StateView(*descriptor, image));
    } catch (const StateError&) {
      ++failures;
    }
  };
  attempt([](const StateView& view) { return view.text(3); });
  attempt([](const StateView& view) { return view.json(); });
  attempt([&](const StateView& view) { return view.locate(image.size() - 1); });
  attempt([&](const StateView& view) { return diff(view, StateView(*descriptor, original)); });
  for (const char* path :
       {"accounts[999].owner", "bids[{price: 10}]", "names[7]", "tokens[x]", "rates[999]", "pool[9]"})
    attempt([path](const StateView& view) { return view.find(path); });
  return failures;
}

}  // namespace lockstep::testing
