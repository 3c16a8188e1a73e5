// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/prefetcher.hpp"

#include <numeric>
#include <utility>

namespace lockstep {

void Prefetcher::run() {
  const std::span<const Message> messages(messages_.data(), std::exchange(count_, 0));
  if (loads_actors_) {
    for (const Message& message : messages) message.memory->prefetch_slot(*message.bucket);
    if (application_.has_actor_hints() && may_follow_hints_) load_hinted_actors(messages);
    for (const Message& message : messages) message.memory->prefetch_head(*message.bucket);
  }
  if (!follows_hints_) return;
  Arena* const current = Arena::set_current(nullptr);
  follow_hints(messages);
  Arena::set_current(current);
}

/// An application with such hints has transactions, so this executor owns every actor.
[[gnu::noinline]] void Prefetcher::load_hinted_actors(std::span<const Message> messages) {
  ShortAddress* end = hinted_actors_.data();
  for (const Message& message : messages) {
    const Handler* const handler = application_.find(message.actor_type, message.message_type);
    if (handler != nullptr && handler->name_actors != nullptr) end = handler->name_actors(message.payload, end);
  }
  struct Search {
    const ShardMemory* memory;
    const std::uint32_t* bucket;
  };
  Search space[std::tuple_size_v<decltype(hinted_actors_)>];
  const std::span searches(space, static_cast<std::size_t>(end - hinted_actors_.data()));
  for (std::size_t i = 0; i != searches.size(); ++i) {
    const ShardMemory& memory = store_.shard_of(hinted_actors_[i]).memory;
    searches[i] = {&memory, &memory.prefetch_bucket(hinted_actors_[i])};
  }
  for (const Search& search : searches) search.memory->prefetch_slot(*search.bucket);
  for (const Search& search : searches) search.memory->prefetch_head(*search.bucket);
  store_.metrics().followed_hints.add(searches.size());
}

[[gnu::noinline]] void Prefetcher::follow_hints(std::span<const Message> messages) {
  detail::Probe* next = probes_.data();
  for (const Message& message : messages) {
    const Handler* const handler = application_.find(message.actor_type, message.message_type);
    if (handler == nullptr || handler->start_probes == nullptr) continue;
    const std::uint32_t index = message.memory->find_in(*message.bucket, message.actor_type, message.key);
    if (index == ShardMemory::none) continue;
    const std::byte* const arena = message.memory->image(index).data();
    Arena::read_at(arena);
    const std::byte* const root = arena + sizeof(ArenaHeader) + sizeof(ActorHeader);
    for (const detail::Probe* const end = handler->start_probes(root, message.payload, next); next != end; ++next)
      next->arena = arena;
  }
  detail::Probe* active[std::tuple_size_v<decltype(probes_)>];
  auto count = static_cast<std::size_t>(next - probes_.data());
  std::iota(active, active + count, probes_.data());
  store_.metrics().followed_hints.add(count);
  while (count != 0) {
    std::size_t kept = 0;
    for (detail::Probe* const probe : std::span(active, count)) {
      Arena::read_at(probe->arena);
      probe->advance(*probe);
      active[kept] = probe;
      kept += probe->advance != nullptr ? 1 : 0;
    }
    count = kept;
  }
}

}  // namespace lockstep
