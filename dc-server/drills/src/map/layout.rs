//! Places the datacenters of a map on a circle, as cards with lines between them.

use std::f64::consts::{PI, TAU};

/// Half the width of a card; the height depends on the number of lines.
pub const CARD_HALF: f64 = 84.0;

/// Distance between neighbouring cards, so that a label fits between them.
const CARD_DISTANCE: f64 = 310.0;

/// Ratio of height to width of the circle, because cards are wider than high.
const VERTICAL_SCALE: f64 = 0.78;

const MARGIN: f64 = 24.0;

/// Distance between a line and a card.
const LINE_GAP: f64 = 6.0;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SvgPoint {
    pub x: f64,
    pub y: f64,
}

/// Returns the centres of `count` cards around the origin: two are side by side, an odd number has
/// one at the top.
pub fn card_centres(count: usize) -> Vec<SvgPoint> {
    let step = TAU / count as f64;
    let radius = if count > 1 { CARD_DISTANCE / (2.0 * (step / 2.0).sin()) } else { 0.0 };
    let start = if count.is_multiple_of(2) { -PI / 2.0 - step / 2.0 } else { -PI / 2.0 };
    let scale = if count > 2 { VERTICAL_SCALE } else { 1.0 };
    let centre = |nth: usize| {
        let (sine, cosine) = (start + step * nth as f64).sin_cos();
        SvgPoint { x: radius * cosine, y: radius * scale * sine }
    };
    (0..count).map(centre).collect()
}

/// Returns width and height of the image; its centre is the origin.
pub fn extent(centres: &[SvgPoint], half_size: SvgPoint) -> (f64, f64) {
    let max = |of: fn(&SvgPoint) -> f64| {
        centres.iter().map(of).fold(0.0, |max: f64, it| max.max(it.abs()))
    };
    (2.0 * (max(|it| it.x) + half_size.x + MARGIN), 2.0 * (max(|it| it.y) + half_size.y + MARGIN))
}

/// Returns the part of the line between two cards that is outside of both, shifted to the left.
pub fn line_between_cards(
    from: SvgPoint,
    to: SvgPoint,
    half_size: SvgPoint,
    offset: f64,
) -> (SvgPoint, SvgPoint) {
    let dx = to.x - from.x;
    let dy = to.y - from.y;
    let length = dx.hypot(dy);
    // Fraction of the line inside a card: it leaves through the nearer edge.
    let inside = (half_size.x / dx.abs()).min(half_size.y / dy.abs()) + LINE_GAP / length;
    let left_x = dy / length * offset;
    let left_y = -dx / length * offset;
    let point =
        |part: f64| SvgPoint { x: from.x + dx * part + left_x, y: from.y + dy * part + left_y };
    (point(inside), point(1.0 - inside))
}
