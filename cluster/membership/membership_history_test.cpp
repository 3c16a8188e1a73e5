// SPDX-License-Identifier: Apache-2.0
#include "cluster/membership/membership_history.hpp"

#include <doctest/doctest.h>

namespace lockstep::membership_history_test {

using namespace lockstep::cluster;
using namespace lockstep::consensus;

Membership members(std::initializer_list<NodeId> ids) {
  Membership made;
  for (const NodeId id : ids) made.push_back({id, "10.0.0." + std::to_string(id) + ":7100", MemberRole::voter});
  return made;
}

MembershipHistory begun() {
  StoredState stored;
  stored.entries = {membership_entry(1, members({1, 2, 3})), no_op_entry(1)};
  return MembershipHistory(stored);
}

TEST_CASE("an empty log has no members") {
  const MembershipHistory history{StoredState{}};
  CHECK(history.newest() == nullptr);
  CHECK(history.committed() == nullptr);
  CHECK_FALSE(history.was_removed(1));
}

TEST_CASE("the newest and committed memberships are tracked separately") {
  MembershipHistory history = begun();
  CHECK(history.newest()->index == 1);
  CHECK(history.committed() == nullptr);
  CHECK(history.commit(2));
  CHECK_FALSE(history.commit(2));
  const Entry change = membership_entry(2, members({1, 2, 3, 4}));
  CHECK(history.append(3, std::span(&change, 1)));
  CHECK(history.newest()->membership.size() == 4);
  CHECK(history.committed()->membership.size() == 3);
  CHECK(history.commit(3));
  CHECK(history.committed()->index == 3);
}

TEST_CASE("a truncated membership entry is dropped") {
  MembershipHistory history = begun();
  history.commit(2);
  const Entry change = membership_entry(2, members({1, 2}));
  CHECK(history.append(3, std::span(&change, 1)));
  const Entry instead = no_op_entry(3);
  CHECK(history.append(3, std::span(&instead, 1)));
  CHECK(history.newest()->membership.size() == 3);
  CHECK_FALSE(history.append(4, std::span(&instead, 1)));
}

TEST_CASE("a node counts as removed once its removal is committed") {
  MembershipHistory history = begun();
  history.commit(2);
  const Entry change = membership_entry(2, members({1, 2}));
  history.append(3, std::span(&change, 1));
  CHECK_FALSE(history.was_removed(3));
  history.commit(3);
  CHECK(history.was_removed(3));
  CHECK_FALSE(history.was_removed(4));  // Never a member.
  const Entry again = membership_entry(2, members({1, 2, 3}));
  history.append(4, std::span(&again, 1));
  history.commit(4);
  CHECK_FALSE(history.was_removed(3));
}

TEST_CASE("a snapshot's membership applies until a later entry replaces it") {
  StoredState stored;
  stored.snapshot = Snapshot{};
  stored.snapshot->mark = {.index = 50, .term = 2, .membership_index = 10, .membership = members({1, 2, 4})};
  stored.first_index = 51;
  stored.entries = {no_op_entry(2), membership_entry(2, members({1, 2, 4, 5}))};
  MembershipHistory history(stored);
  CHECK(history.committed()->index == 10);
  CHECK(history.newest()->index == 52);
  CHECK_FALSE(history.was_removed(3));  // Removals before the snapshot are unknown.
}

TEST_CASE("entries before the snapshot still identify removed members") {
  StoredState stored;
  stored.snapshot = Snapshot{};
  stored.snapshot->mark = {.index = 3, .term = 1, .membership_index = 2, .membership = members({1, 2, 4})};
  stored.entries = {membership_entry(1, members({1, 2, 3})), membership_entry(1, members({1, 2, 4})), no_op_entry(1)};
  const MembershipHistory history(stored);
  CHECK(history.newest()->index == 2);
  CHECK(history.was_removed(3));
}

}  // namespace lockstep::membership_history_test
