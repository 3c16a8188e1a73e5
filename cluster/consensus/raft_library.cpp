// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/raft_library.hpp"

#include <cstring>
#include <new>

#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus {

static_assert(static_cast<int>(MemberRole::learner) == RAFT_STANDBY);
static_assert(static_cast<int>(MemberRole::voter) == RAFT_VOTER && static_cast<int>(MemberRole::spare) == RAFT_SPARE);
static_assert(static_cast<int>(EntryKind::batch) == RAFT_COMMAND);
static_assert(static_cast<int>(EntryKind::no_op) == RAFT_BARRIER);
static_assert(static_cast<int>(EntryKind::membership) == RAFT_CHANGE);

namespace {

constexpr std::size_t no_op_bytes = 8;

void* allocate(std::size_t bytes) {
  void* const memory = raft_malloc(bytes);
  if (memory == nullptr) throw std::bad_alloc();
  return memory;
}

/// Owns a membership in libraft's serialised format.
class EncodedMembership {
 public:
  explicit EncodedMembership(const Membership& membership) {
    raft_configuration configuration = to_raft(membership);
    const int failed = raft_configuration_encode(&configuration, &buffer_);
    raft_configuration_close(&configuration);
    if (failed != 0) throw std::bad_alloc();
  }
  EncodedMembership(const EncodedMembership&) = delete;
  EncodedMembership& operator=(const EncodedMembership&) = delete;
  EncodedMembership(EncodedMembership&& other) noexcept : buffer_(std::exchange(other.buffer_, {})) {}
  EncodedMembership& operator=(EncodedMembership&&) = delete;
  ~EncodedMembership() { raft_free(buffer_.base); }
  [[nodiscard]] const raft_buffer& bytes() const { return buffer_; }

 private:
  raft_buffer buffer_{};
};

}  // namespace

raft_configuration to_raft(const Membership& membership) {
  raft_configuration configuration;
  raft_configuration_init(&configuration);
  for (const Member& member : membership) {
    const int failed =
        raft_configuration_add(&configuration, member.id, member.address.c_str(), static_cast<int>(member.role));
    LOCKSTEP_ASSERT(failed == 0, "membership must be validated before conversion");
  }
  return configuration;
}

[[gnu::noinline]] Membership from_raft(const raft_configuration& configuration) {
  Membership membership;
  membership.reserve(configuration.n);
  for (const raft_server& server : std::span(configuration.servers, configuration.n))
    membership.push_back({server.id, server.address, static_cast<MemberRole>(server.role)});
  return membership;
}

Entry from_raft(const raft_entry& entry) {
  Entry made{entry.term, static_cast<EntryKind>(entry.type), {}, {}};
  if (made.kind == EntryKind::batch) {
    LOCKSTEP_ASSERT(entry.buf.len == sizeof(Descriptor), "a batch entry must contain exactly one descriptor");
    std::memcpy(&made.descriptor, entry.buf.base, sizeof(Descriptor));
  } else if (made.kind == EntryKind::membership) {
    raft_configuration configuration;
    const int failed = raft_configuration_decode(&entry.buf, &configuration);
    LOCKSTEP_ASSERT(failed == 0, "a membership entry from libraft must be decodable");
    made.membership = from_raft(configuration);
    raft_configuration_close(&configuration);
  }
  return made;
}

RaftEntries::RaftEntries(std::span<const Entry> entries) : size_(static_cast<unsigned>(entries.size())) {
  if (entries.empty()) return;

  std::vector<EncodedMembership> memberships;
  std::size_t bytes = 0;
  for (const Entry& entry : entries) {
    if (entry.kind == EntryKind::membership) memberships.emplace_back(entry.membership);
    bytes += entry.kind == EntryKind::batch   ? sizeof(Descriptor)
             : entry.kind == EntryKind::no_op ? no_op_bytes
                                              : memberships.back().bytes().len;
  }

  array_ = static_cast<raft_entry*>(allocate(entries.size() * sizeof(raft_entry)));
  contents_ = allocate(bytes);

  auto* at = static_cast<std::byte*>(contents_);
  auto membership = memberships.begin();
  for (std::size_t i = 0; i < entries.size(); ++i) {
    const Entry& entry = entries[i];
    std::size_t length = no_op_bytes;
    if (entry.kind == EntryKind::batch) {
      length = sizeof(Descriptor);
      std::memcpy(at, &entry.descriptor, length);
    } else if (entry.kind == EntryKind::membership) {
      length = membership->bytes().len;
      std::memcpy(at, membership->bytes().base, length);
      ++membership;
    } else {
      std::memset(at, 0, length);
    }
    array_[i] = {entry.term, static_cast<raft_entry_type>(entry.kind), {at, length}, contents_};
    at += length;
  }
}

RaftEntries::~RaftEntries() {
  raft_free(contents_);
  raft_free(array_);
}

}  // namespace lockstep::consensus
