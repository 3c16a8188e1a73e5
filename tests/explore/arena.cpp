// SPDX-License-Identifier: Apache-2.0
/// Game lobbies. Players bring items from their vaults and trade them for gold.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "arena_generated.h"
#include "planted.hpp"

namespace arena {

constexpr std::size_t item_kinds = 4, max_players = 4, gold = 0;
using Items = lockstep::Array<std::uint64_t, item_kinds>;

// The key is the name of the player.
struct Vault {
  static constexpr auto name = "arena.Vault";
  using Keys = lockstep::StringKeys<16>;
  using Accepts = lockstep::Accepts<Grant>;
  using Receives = lockstep::Receives<Take>;
  using Creates = lockstep::Creates<Grant>;

  Items granted = {}, items = {};

  void on(const Grant& m, lockstep::Context& cx) {
    const std::size_t item = std::to_underlying(m.item());
    if (item >= item_kinds) return cx.refuse<Refused>(Reason::Invalid);
    granted[item] += m.count();
    items[item] += m.count();
    cx.reply<Done>();
  }
  void on(const Take& m, lockstep::Context& cx) {
    std::uint64_t& count = items[std::to_underlying(m.item())];
    const bool enough = count >= m.count();
    if (enough) count -= m.count();
    cx.answer<Taken>(enough);
  }
};

struct Lobby {
  static constexpr auto name = "arena.Lobby";
  using Keys = lockstep::StringKeys<16>;
  using Accepts = lockstep::Accepts<Join, Leave, Kick, Equip, Offer, Accept>;
  using Receives = lockstep::Receives<Withdraw>;
  using Calls = lockstep::Calls<lockstep::Call<Take, Taken>>;
  using Creates = lockstep::Creates<Join>;

  struct Player {
    Items items = {};
    std::uint32_t open_calls = 0;
  };
  struct Trade {
    lockstep::String seller, buyer;
    std::uint32_t item = 0, count = 0, price = 0;
  };

  lockstep::Map<lockstep::String, Player> players;
  lockstep::Map<std::uint64_t, Trade> trades;
  lockstep::String host;
  Items dropped = {};  // The items of players who left.
  std::uint64_t next_trade = 1;

  void on(const Join& m, lockstep::Context& cx) {
    const std::string_view player = m.player()->string_view();
    if (!lockstep::ref<Vault>(player).is_valid() || players.contains(player))
      return cx.refuse<Refused>(Reason::Invalid);
    if (players.size() == max_players) return cx.refuse<Refused>(Reason::Full);
    if (players.empty()) host.assign(player);
    players[player] = {};
    cx.reply<Done>();
  }
  void on(const Leave& m, lockstep::Context& cx) {
    const Player* player = players.peek(m.player()->string_view());
    if (player == nullptr) return cx.refuse<Refused>(Reason::NotInLobby);
    if (player->open_calls != 0) return cx.refuse<Refused>(Reason::Busy);
    remove(m.player()->string_view(), cx);
  }
  void on(const Kick& m, lockstep::Context& cx) {
    if (m.host()->string_view() != host.view()) return cx.refuse<Refused>(Reason::NotHost);
    const Player* player = players.peek(m.player()->string_view());
    if (player == nullptr || m.player()->string_view() == host.view()) return cx.refuse<Refused>(Reason::NotInLobby);
    if (player->open_calls != 0 && !has_bug("kick_during_equip")) return cx.refuse<Refused>(Reason::Busy);
    remove(m.player()->string_view(), cx);
  }
  void remove(std::string_view player, lockstep::Context& cx) {
    for (std::size_t item = 0; item < item_kinds; ++item) dropped[item] += players.at(player).items[item];
    trades.erase_if([&](std::uint64_t, const Trade& trade) {
      return trade.seller.view() == player || trade.buyer.view() == player;
    });
    if (has_bug("host_chosen_before_erase") && host.view() == player) host = players.begin()->first;
    players.erase(player);
    if (!has_bug("host_chosen_before_erase") && host.view() == player && !players.empty())
      host = players.begin()->first;
    cx.reply<Done>();
  }

  void on(const Equip& m, lockstep::Context& cx) {
    Player* player = players.get_if(m.player()->string_view());
    if (player == nullptr) return cx.refuse<Refused>(Reason::NotInLobby);
    if (std::to_underlying(m.item()) >= item_kinds) return cx.refuse<Refused>(Reason::Invalid);
    ++player->open_calls;
    cx.call<Take>(lockstep::ref<Vault>(m.player()), m.player()->string_view(), m.item(), m.count());
  }
  void answered(const Take& m, const Taken& answer, lockstep::Context& cx) {
    Player& player = players.at(m.player()->string_view());
    --player.open_calls;
    if (!answer.enough()) return cx.reply<Refused>(Reason::TooFew);
    player.items[std::to_underlying(m.item())] += m.count();
    cx.reply<Done>();
  }
  void failed(const Take& m, lockstep::TrapKind, lockstep::Context& cx) {
    --players.at(m.player()->string_view()).open_calls;
    cx.reply<Refused>(Reason::TooFew);
  }

  void on(const Offer& m, lockstep::Context& cx) {
    const std::string_view seller = m.seller()->string_view(), buyer = m.buyer()->string_view();
    if (!players.contains(seller) || !players.contains(buyer)) return cx.refuse<Refused>(Reason::NotInLobby);
    if (m.item() == Item::Gold || std::to_underlying(m.item()) >= item_kinds || m.count() == 0)
      return cx.refuse<Refused>(Reason::Invalid);
    if (seller == buyer && !has_bug("trade_with_self")) return cx.refuse<Refused>(Reason::Invalid);
    const std::uint64_t id = next_trade++;
    Trade& trade = trades[id];
    trade.seller.assign(seller);
    trade.buyer.assign(buyer);
    trade.item = std::to_underlying(m.item());
    trade.count = m.count();
    trade.price = m.gold();
    cx.after<Withdraw>(std::chrono::seconds(60), id);
    cx.reply<Offered>(id);
  }
  void on(const Withdraw& m, lockstep::Context&) { trades.erase(m.trade()); }
  void on(const Accept& m, lockstep::Context& cx) {
    const Trade* trade = trades.peek(m.trade());
    if (trade == nullptr || trade->buyer.view() != m.buyer()->string_view()) return cx.refuse<Refused>(Reason::Invalid);
    Player seller = players.at(trade->seller), buyer = players.at(trade->buyer);
    if (seller.items[trade->item] < trade->count || buyer.items[gold] < trade->price)
      return cx.refuse<Refused>(Reason::TooFew);
    seller.items[trade->item] -= trade->count;
    seller.items[gold] += trade->price;
    buyer.items[trade->item] += trade->count;
    buyer.items[gold] -= trade->price;
    players.at(trade->seller) = seller;
    players.at(trade->buyer) = buyer;
    trades.erase(m.trade());
    cx.reply<Done>();
  }

  void invariants(lockstep::Invariants& check) const {
    check("the lobby is not overfull", players.size() <= max_players);
    check("the host is in the lobby", players.empty() || players.contains(host), "the host is {}", host.view());
    for (const auto& [id, trade] : trades)
      check("traders are in the lobby", players.contains(trade.seller) && players.contains(trade.buyer), "trade {}",
            id);
  }
  static void idle_invariants(lockstep::GlobalInvariants& check) {
    for (std::size_t item = 0; item < item_kinds; ++item) {
      lockstep::Int128 granted = 0, held = 0;
      check.for_each<Vault>([&](const Vault& vault) {
        granted += vault.granted[item];
        held += vault.items[item];
      });
      check.for_each<Lobby>([&](const Lobby& lobby) {
        held += lobby.dropped[item];
        for (const auto& [player_name, player] : lobby.players) held += player.items[item];
      });
      check("items are conserved", held == granted, "item {}: {} exist of {} granted", item, held, granted);
    }
  }
};

}  // namespace arena

extern "C" int arena_main(int argc, char** argv) {
  return lockstep::run<arena::Vault, arena::Lobby>(argc, argv);
}
