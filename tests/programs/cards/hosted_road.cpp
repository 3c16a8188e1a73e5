// SPDX-License-Identifier: Apache-2.0
// The toll road of road.hpp as a hosted object. If ROAD is "checksum", its checksum covers its total. Otherwise only
// the replies and the saves show that total.
#include <lockstep/run.hpp>

#include <cstdlib>
#include <string_view>

#include "road.hpp"

namespace cards {

struct Booth {
  using Saved = Road;
  using Changes = lockstep::Changes<SetToll, Drive>;

  Road road;

  explicit Booth(const Saved& saved) : road(saved) {}
  void save(Saved& saved) const { saved = road; }
  void apply(const SetToll& m) { road.toll = m.cents(); }
  void apply(const Drive& m) { road.charge(m); }
  [[nodiscard]] std::int64_t checksum() const { return 0; }
};

struct CheckedBooth : Booth {
  using Booth::Booth;
  [[nodiscard]] std::int64_t checksum() const { return road.total; }
};

template <class Object>
struct HostedRoad {
  static constexpr auto name = Road::name;
  using Accepts = Road::Accepts;

  lockstep::Hosted<Object> booth;

  void on(const SetToll& m, lockstep::Context& cx) { booth.apply(cx, m); }
  void on(const Drive& m, lockstep::Context& cx) {
    booth.apply(cx, m);
    cx.reply<Number>(booth->road.total);
  }
  void on(const GetTotal&, lockstep::Query& query) const { query.reply<Number>(booth->road.total); }
};

}  // namespace cards

int main(int argc, char** argv) {
  const lockstep::Program program{.release = CARDS_RELEASE};
  const char* const kind = std::getenv("ROAD");
  if (kind != nullptr && std::string_view(kind) == "checksum")
    return lockstep::run<cards::HostedRoad<cards::CheckedBooth>>(argc, argv, program);
  return lockstep::run<cards::HostedRoad<cards::Booth>>(argc, argv, program);
}
