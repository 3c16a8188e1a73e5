// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The addresses at which the members of a cluster serve clients. Members exchange them after the peer handshake, so
/// they are hints and not replicated state. Thread-safe.

#include <algorithm>
#include <cstdint>
#include <mutex>
#include <string>
#include <vector>

namespace lockstep {

struct MemberAddresses {
  std::uint64_t id = 0;
  std::string native = {};  ///< HOST:PORT.
  std::string http = {};    ///< A URL without a final slash, or empty if the member does not serve HTTP.
};

class MemberDirectory {
 public:
  void set(MemberAddresses member) {
    const std::lock_guard lock(mutex_);
    std::erase_if(members_, [&](const MemberAddresses& each) { return each.id == member.id; });
    const auto position = std::ranges::lower_bound(members_, member.id, {}, &MemberAddresses::id);
    members_.insert(position, std::move(member));
  }
  void remove(std::uint64_t id) {
    const std::lock_guard lock(mutex_);
    std::erase_if(members_, [&](const MemberAddresses& each) { return each.id == id; });
  }
  /// Returns empty addresses if the member is unknown.
  [[nodiscard]] MemberAddresses find(std::uint64_t id) const {
    const std::lock_guard lock(mutex_);
    const auto found = std::ranges::find(members_, id, &MemberAddresses::id);
    return found == members_.end() ? MemberAddresses{id} : *found;
  }
  /// Returns the members in order of id.
  [[nodiscard]] std::vector<MemberAddresses> all() const {
    const std::lock_guard lock(mutex_);
    return members_;
  }

 private:
  mutable std::mutex mutex_;
  std::vector<MemberAddresses> members_;
};

}  // namespace lockstep
