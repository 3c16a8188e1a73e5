// SPDX-License-Identifier: Apache-2.0
#include "replay/core/actor_list.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <random>
#include <string>

namespace lockstep::actor_list_test {

/// Returns 600 sorted addresses of three types, one of which has string keys.
std::vector<Address> sample_actors() {
  std::vector<Address> actors;
  for (std::uint64_t key = 0; key != 200; ++key) {
    actors.push_back({1, 0, key});
    actors.push_back(Address::of(2, StringKey::of((key % 2 == 0 ? "é" : "") + std::to_string(key))));
    actors.push_back({3, 0, UINT64_MAX - key});
  }
  std::ranges::sort(actors);
  return actors;
}

std::vector<Address> contents_of(const ActorList& list) {
  std::vector<Address> actors(list.size());
  for (std::size_t i = 0; i != list.size(); ++i) actors[i] = list[i];
  return actors;
}

TEST_CASE("the pages of an actor list add up to the sorted addresses") {
  const std::vector<Address> sorted = sample_actors();
  std::vector<Address> shuffled = sorted;
  std::ranges::shuffle(shuffled, std::mt19937_64(1));
  for (const std::uint64_t page_size : {7U, 250U, 1000U}) {
    std::vector<Address> pages;
    for (std::uint64_t offset = 0; offset < 700; offset += page_size) {
      ActorList list(offset + page_size);
      for (const Address& actor : shuffled) list.add(actor);
      list.sort(offset);
      for (const Address& actor : contents_of(list)) pages.push_back(actor);
    }
    CHECK((pages == sorted));
  }
}

TEST_CASE("a comparison of digests lists each changed, new and missing actor once") {
  const std::vector<Address> actors = sample_actors();
  const auto state = [&](std::size_t missing, std::size_t changed) -> ActorScan {
    return [&actors, missing, changed](const ActorVisitor& visit) {
      for (std::size_t i = 0; i != actors.size(); ++i)
        if (i != missing) visit({actors[i], 128, {7, i == changed ? 1U : 0U}});
    };
  };
  CHECK(actors_with_different_digests(state(5, 300), state(5, 300)).size() == 0);
  const std::vector<Address> expected{actors[5], actors[250], actors[300], actors[599]};
  CHECK((contents_of(actors_with_different_digests(state(5, 300), state(250, 599))) == expected));
}

}  // namespace lockstep::actor_list_test
