// SPDX-License-Identifier: Apache-2.0
/// The economy of a game. Players buy materials, craft items from them, and sell the items in trades and auctions.
/// A trade takes four requests: the seller proposes it, the buyer names a price, and both confirm.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "economy_generated.h"
#include "planted.hpp"

namespace economy {

constexpr lockstep::Principal game_master = 9000;
constexpr std::uint64_t max_reward = 1'000'000'000'000'000, max_supply = 1000 * max_reward;
constexpr std::uint64_t prices[] = {10, 5, 250};
constexpr std::uint64_t fee_ppm = 5000, royalty_percent = 10;
constexpr std::uint32_t max_purchase = 1'000'000'000, bag_slots = 5;
constexpr std::size_t ore = 0, wood = 1, gem = 2;

struct Player {
  std::uint64_t gold = 0;
  std::uint64_t equipped = 0;
  lockstep::Array<std::uint32_t, 3> materials = {};
  std::uint32_t used_slots = 0;  // One for each item, and for each auction in which the player leads.
};

struct Item {
  std::uint64_t owner = 0, maker = 0;
  std::uint64_t last_price = 0;  // At an auction.
  std::uint32_t level = 1;
  bool is_on_sale = false;
};

struct Trade {
  std::uint64_t seller = 0, buyer = 0, item = 0;
  std::uint64_t escrow = 0;
  std::uint64_t seller_agreed = 0, buyer_agreed = 0;  // The price that each has confirmed, or 0.
};

struct Auction {
  std::uint64_t item = 0, reserve = 0;
  std::uint64_t leader = 0, highest = 0;
};

struct Realm {
  static constexpr auto name = "economy.Realm";
  using Accepts = lockstep::Accepts<Register, Reward, Buy, Craft, Upgrade, Equip, Propose, Counter, Confirm, Abandon,
                                    List, Bid, Delist>;
  using Receives = lockstep::Receives<Close>;
  using Creates = lockstep::Creates<Register>;

  lockstep::Map<std::uint64_t, Player> players;
  lockstep::Map<std::uint64_t, Item> items;
  lockstep::Map<std::uint64_t, Trade> trades;
  lockstep::Map<std::uint64_t, Auction> auctions;
  std::uint64_t last_id = 100;
  std::uint64_t minted = 0, spent = 0, fees = 0;
  std::uint64_t materials_in_play = 0, crafted = 0, largest_sale = 0;

  void on(const Register&, lockstep::Context& cx) {
    if (cx.principal() == lockstep::anonymous || players.contains(cx.principal()))
      return cx.refuse<Refused>(Reason::Invalid);
    players[cx.principal()] = {};
    cx.reply<Done>();
  }
  void on(const Reward& m, lockstep::Context& cx) {
    if (cx.principal() != game_master) return cx.refuse<Refused>(Reason::Forbidden);
    Player* player = players.get_if(m.player());
    if (player == nullptr) return cx.refuse<Refused>(Reason::Unknown);
    if (m.gold() == 0 || m.gold() > max_reward || minted > max_supply) return cx.refuse<Refused>(Reason::Invalid);
    player->gold += m.gold();
    minted += m.gold();
    cx.reply<Done>();
  }

  // Crafting.

  void on(const Buy& m, lockstep::Context& cx) {
    Player* player = players.get_if(cx.principal());
    const std::size_t material = std::to_underlying(m.material());
    if (player == nullptr || material > gem || m.count() > max_purchase) return cx.refuse<Refused>(Reason::Invalid);
    const std::uint64_t cost = prices[material] * m.count();
    if (cost > player->gold) return cx.refuse<Refused>(Reason::TooPoor);
    if (!has_bug("stack_overflows") && m.count() > UINT32_MAX - player->materials[material])
      return cx.refuse<Refused>(Reason::Invalid);
    player->gold -= cost;
    spent += cost;
    player->materials[material] += m.count();
    materials_in_play += m.count();
    cx.reply<Done>();
  }
  void on(const Craft&, lockstep::Context& cx) {
    Player* player = players.get_if(cx.principal());
    if (player == nullptr || player->used_slots >= bag_slots) return cx.refuse<Refused>(Reason::Invalid);
    if (player->materials[ore] < 3 || player->materials[wood] < 2) return cx.refuse<Refused>(Reason::TooPoor);
    player->materials[ore] -= 3;
    player->materials[wood] -= 2;
    materials_in_play -= 5;
    ++player->used_slots;
    ++crafted;
    ++last_id;
    items[last_id] = {.owner = cx.principal(), .maker = cx.principal()};
    cx.reply<Created>(last_id);
  }
  // Adds the levels of one item to another, for a gem.
  void on(const Upgrade& m, lockstep::Context& cx) {
    if (!can_use(m.item(), cx) || !can_use(m.sacrifice(), cx)) return cx.refuse<Refused>(Reason::Unavailable);
    if (m.item() == m.sacrifice()) return cx.refuse<Refused>(Reason::Invalid);
    Player& player = players.at(cx.principal());
    if (player.materials[gem] == 0) return cx.refuse<Refused>(Reason::TooPoor);
    --player.materials[gem];
    --materials_in_play;
    const std::uint32_t levels = has_bug("sacrifice_loses_upgrades") ? 1 : items.at(m.sacrifice()).level;
    items.at(m.item()).level += levels;
    items.erase(m.sacrifice());
    --player.used_slots;
    if (player.equipped == m.sacrifice()) player.equipped = 0;
    cx.reply<Done>();
  }
  void on(const Equip& m, lockstep::Context& cx) {
    const Item* item = items.peek(m.item());
    if (item == nullptr || item->owner != cx.principal()) return cx.refuse<Refused>(Reason::Unavailable);
    if (item->is_on_sale && !has_bug("equips_item_on_sale")) return cx.refuse<Refused>(Reason::Unavailable);
    players.at(cx.principal()).equipped = m.item();
    cx.reply<Done>();
  }

  // Trades.

  void on(const Propose& m, lockstep::Context& cx) {
    if (!can_use(m.item(), cx)) return cx.refuse<Refused>(Reason::Unavailable);
    if (m.to() == cx.principal() || !players.contains(m.to())) return cx.refuse<Refused>(Reason::Unknown);
    put_on_sale(m.item());
    ++last_id;
    trades[last_id] = {.seller = cx.principal(), .buyer = m.to(), .item = m.item()};
    cx.reply<Created>(last_id);
  }
  void on(const Counter& m, lockstep::Context& cx) {
    Trade* trade = trades.get_if(m.trade());
    if (trade == nullptr || trade->buyer != cx.principal()) return cx.refuse<Refused>(Reason::Unknown);
    Player& buyer = players.at(trade->buyer);
    buyer.gold += trade->escrow;
    if (m.gold() == 0 || m.gold() > buyer.gold) return cx.refuse<Refused>(Reason::TooPoor);
    buyer.gold -= m.gold();
    trade->escrow = m.gold();
    trade->buyer_agreed = 0;
    if (!has_bug("confirmation_survives_change")) trade->seller_agreed = 0;
    cx.reply<Done>();
  }
  void on(const Confirm& m, lockstep::Context& cx) {
    Trade* trade = own_trade(m.trade(), cx);
    if (trade == nullptr) return cx.refuse<Refused>(Reason::Unknown);
    if (trade->escrow == 0) return cx.refuse<Refused>(Reason::WrongStage);
    std::uint64_t& agreed = cx.principal() == trade->seller ? trade->seller_agreed : trade->buyer_agreed;
    agreed = trade->escrow;
    if (trade->seller_agreed == 0 || trade->buyer_agreed == 0) return cx.reply<Done>();

    Player& buyer = players.at(trade->buyer);
    if (buyer.used_slots >= bag_slots && !has_bug("trade_overfills_bag")) return cx.refuse<Refused>(Reason::Invalid);
    ++buyer.used_slots;
    // The maker of an item gets a share of each resale, unless the maker buys it back.
    const std::uint64_t maker = items.at(trade->item).maker;
    const std::uint64_t royalty = trade->escrow / 100 * royalty_percent;
    const bool pays_royalty = maker != trade->seller && maker != trade->buyer;
    const bool deducts_royalty = has_bug("buyback_loses_royalty") ? maker != trade->seller : pays_royalty;
    if (pays_royalty) players.at(maker).gold += royalty;
    hand_over(trade->item, trade->buyer, trade->seller_agreed - (deducts_royalty ? royalty : 0));
    trades.erase(m.trade());
    cx.reply<Done>();
  }
  void on(const Abandon& m, lockstep::Context& cx) {
    const Trade* trade = own_trade(m.trade(), cx);
    if (trade == nullptr) return cx.refuse<Refused>(Reason::Unknown);
    players.at(trade->buyer).gold += trade->escrow;
    items.at(trade->item).is_on_sale = false;
    trades.erase(m.trade());
    cx.reply<Done>();
  }

  // Auctions.

  void on(const List& m, lockstep::Context& cx) {
    if (!can_use(m.item(), cx)) return cx.refuse<Refused>(Reason::Unavailable);
    if (m.minutes() < 5 || m.minutes() > 1440) return cx.refuse<Refused>(Reason::Invalid);
    put_on_sale(m.item());
    ++last_id;
    auctions[last_id] = {.item = m.item(), .reserve = m.reserve()};
    cx.after<Close>(std::chrono::minutes(m.minutes()), last_id);
    cx.reply<Created>(last_id);
  }
  void on(const Bid& m, lockstep::Context& cx) {
    Auction* auction = auctions.get_if(m.auction());
    Player* bidder = players.get_if(cx.principal());
    if (auction == nullptr || bidder == nullptr) return cx.refuse<Refused>(Reason::Unknown);
    if (items.at(auction->item).owner == cx.principal()) return cx.refuse<Refused>(Reason::Forbidden);
    if (m.gold() < auction->reserve || m.gold() <= auction->highest || bidder->used_slots >= bag_slots)
      return cx.refuse<Refused>(Reason::Invalid);
    const std::uint64_t gold_before = bidder->gold;
    if (m.gold() > gold_before) return cx.refuse<Refused>(Reason::TooPoor);
    if (auction->leader != 0) {
      Player& outbid = players.at(auction->leader);
      outbid.gold += auction->highest;
      --outbid.used_slots;
    }
    bidder->gold = (has_bug("raising_own_bid_loses_refund") ? gold_before : bidder->gold) - m.gold();
    ++bidder->used_slots;
    auction->leader = cx.principal();
    auction->highest = m.gold();
    cx.reply<Done>();
  }
  void on(const Delist& m, lockstep::Context& cx) {
    const Auction* auction = auctions.peek(m.auction());
    if (auction == nullptr || items.at(auction->item).owner != cx.principal())
      return cx.refuse<Refused>(Reason::Unknown);
    if (auction->leader != 0) return cx.refuse<Refused>(Reason::WrongStage);
    items.at(auction->item).is_on_sale = false;
    auctions.erase(m.auction());
    cx.reply<Done>();
  }
  void on(const Close& m, lockstep::Context&) {
    const Auction* auction = auctions.peek(m.auction());
    if (auction == nullptr) return;
    Item& item = items.at(auction->item);
    item.is_on_sale = false;
    if (auction->leader != 0) {
      if (item.last_price == 0 || !has_bug("second_auction_pays_first_price")) item.last_price = auction->highest;
      const std::uint64_t price = item.last_price;
      const std::uint64_t fee = has_bug("fee_overflows") ? price * fee_ppm / 1'000'000 : fee_of(price);
      fees += fee;
      largest_sale = std::max(largest_sale, price);
      hand_over(auction->item, auction->leader, price - fee);
    }
    auctions.erase(m.auction());
  }

  static std::uint64_t fee_of(std::uint64_t price) {
    return static_cast<std::uint64_t>(lockstep::Int128{price} * fee_ppm / 1'000'000);
  }
  bool can_use(std::uint64_t id, lockstep::Context& cx) const {
    const Item* item = items.peek(id);
    return item != nullptr && item->owner == cx.principal() && !item->is_on_sale;
  }
  Trade* own_trade(std::uint64_t id, lockstep::Context& cx) {
    Trade* trade = trades.get_if(id);
    return trade != nullptr && (trade->seller == cx.principal() || trade->buyer == cx.principal()) ? trade : nullptr;
  }
  void put_on_sale(std::uint64_t id) {
    Item& item = items.at(id);
    item.is_on_sale = true;
    Player& owner = players.at(item.owner);
    if (owner.equipped == id) owner.equipped = 0;
  }
  void hand_over(std::uint64_t id, std::uint64_t buyer, std::uint64_t proceeds) {
    Item& item = items.at(id);
    Player& seller = players.at(item.owner);
    seller.gold += proceeds;
    --seller.used_slots;
    item.owner = buyer;
    item.is_on_sale = false;
  }

  void invariants(lockstep::Invariants& check) const {
    lockstep::Int128 gold = lockstep::Int128{spent} + fees, materials = 0, levels = 0;
    for (const auto& [id, player] : players) {
      gold += player.gold;
      for (const std::uint32_t count : player.materials) materials += count;
      check("no bag is overfull", player.used_slots <= bag_slots, "player {}", id);
      check("players own their equipment", player.equipped == 0 || items.at(player.equipped).owner == id);
    }
    for (const auto& [id, item] : items) levels += item.level;
    for (const auto& [id, trade] : trades) gold += trade.escrow;
    for (const auto& [id, auction] : auctions) gold += auction.highest;
    check("gold is conserved", gold == minted, "{} exist of {} minted", gold, minted);
    check("materials are conserved", materials == materials_in_play);
    check("levels are conserved", levels == crafted);
    check("the fees cover the largest sale", fees >= fee_of(largest_sale));
  }
};

}  // namespace economy

extern "C" int economy_main(int argc, char** argv) {
  return lockstep::run<economy::Realm>(argc, argv);
}
