//! Draws the latency rows over time, as SVG.

use std::fmt::Write as _;

use super::contenders::Contender;

const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 120.0;
/// The space around a panel, for its labels.
const MARGIN: f64 = 60.0;
/// The vertical axis is logarithmic, from 1 ms to a second.
const DECADES: i32 = 3;

/// A row's id, and the highest latency in each second of each run, in milliseconds.
pub(super) type Panel<'a> = (&'a str, Vec<(Contender, &'a [f64])>);

fn color(contender: Contender) -> &'static str {
    match contender {
        Contender::Ottla => "#0072b2",
        Contender::SyncingKafka => "#888888",
        _ => "#d55e00",
    }
}

fn y_of(millis: f64) -> f64 {
    HEIGHT * (1.0 - (millis.log10() / f64::from(DECADES)).clamp(0.0, 1.0))
}

/// One panel for each row, with a line for each run.
pub(super) fn svg(panels: &[Panel<'_>]) -> String {
    let (width, height) = (
        WIDTH + 2.0 * MARGIN,
        (HEIGHT + MARGIN) * panels.len() as f64,
    );
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' \
         font-family='sans-serif' font-size='11'>\n<rect width='100%' height='100%' fill='white'/>\n"
    );
    for (at, panel) in panels.iter().enumerate() {
        let top = (HEIGHT + MARGIN) * at as f64 + MARGIN / 2.0;
        let _ = writeln!(
            svg,
            "<g transform='translate({MARGIN} {top})'>\n{}</g>",
            draw(panel)
        );
    }
    svg + "</svg>\n"
}

fn draw((id, runs): &Panel<'_>) -> String {
    let seconds = runs.iter().map(|it| it.1.len()).max().unwrap_or(1);
    let mut svg = format!("<text y='-10'>{id}: the highest latency in each second");
    let mut contenders = Vec::from_iter(runs.iter().map(|it| it.0));
    contenders.dedup();
    for it in contenders {
        let _ = write!(
            svg,
            "<tspan dx='12' fill='{}'>{}</tspan>",
            color(it),
            it.title()
        );
    }
    let below = HEIGHT + 14.0;
    let _ = writeln!(
        svg,
        "</text>\n<text x='{WIDTH}' y='{below}' text-anchor='end'>{seconds} s</text>"
    );
    for millis in (0..=DECADES).map(|it| 10_f64.powi(it)) {
        let y = y_of(millis);
        let _ = writeln!(
            svg,
            "<path d='M0 {y:.0}h{WIDTH}' stroke='#dddddd'/>\
             <text x='-6' y='{y:.0}' dy='4' text-anchor='end'>{millis} ms</text>"
        );
    }
    for (contender, run) in runs {
        let point = |(second, millis): (usize, &f64)| {
            format!(
                "{:.0},{:.0}",
                WIDTH * (second as f64 + 0.5) / seconds as f64,
                y_of(*millis)
            )
        };
        let points = Vec::from_iter(run.iter().enumerate().map(point)).join(" ");
        let _ = writeln!(
            svg,
            "<polyline fill='none' stroke='{}' points='{points}'/>",
            color(*contender)
        );
    }
    svg
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_is_a_line_on_a_logarithmic_axis_that_clamps_its_extremes() {
        let runs = vec![
            (Contender::Ottla, &[0.0, 10.0][..]),
            (Contender::Kafka, &[100.0, 1e6]),
        ];
        let svg = svg(&[("latency", runs)]);
        assert!(svg.contains("points='160,120 480,80'"), "{svg}");
        assert!(svg.contains("points='160,40 480,0'"), "{svg}");
    }
}
