// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/engine.hpp"

namespace lockstep::consensus {

StoredState bootstrap_state(const Membership& membership) {
  StoredState state;
  state.vote.term = 1;
  state.entries.push_back(membership_entry(1, membership));
  return state;
}

}  // namespace lockstep::consensus
